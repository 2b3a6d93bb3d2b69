import django.contrib.postgres.fields
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0025_subjects"),
    ]

    operations = [
        migrations.AddField(
            model_name="sourceworker",
            name="counts_sequence",
            field=models.BigIntegerField(null=True),
        ),
        migrations.AddField(
            model_name="sourceworker",
            name="fail_on_logged_error",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.TextField(),
                db_default=models.Value(
                    [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                ),
                size=None,
            ),
        ),
        migrations.CreateModel(
            name="TaskCount",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("hour", models.DateTimeField()),
                ("task", models.TextField()),
                ("succeeded", models.BigIntegerField()),
                ("failed", models.BigIntegerField()),
                ("logged_error", models.BigIntegerField()),
                ("succeeded_since_failure", models.BigIntegerField()),
                ("last_logged_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_task_counts",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("logged_error__gt", 0)),
                        fields=["source"],
                        name="deadletters_task_counts_logged",
                    )
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("source", "hour", "task"), name="deadletters_task_counts_key")
                ],
            },
        ),
    ]
