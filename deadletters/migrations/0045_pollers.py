from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0044_episodes")]

    operations = [
        migrations.AddField("sourceworker", "description_digest", models.TextField(db_default="")),
        migrations.CreateModel(
            name="Poller",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("pool", models.BigIntegerField()),
                (
                    "worker",
                    models.ForeignKey(
                        "deadletters.sourceworker",
                        models.DO_NOTHING,
                        db_constraint=False,
                        db_index=False,
                        related_name="+",
                    ),
                ),
                ("polls_until", models.DateTimeField()),
            ],
            options={
                "db_table": "deadletters_pollers",
                "required_db_vendor": "postgresql",
                "default_permissions": (),
                "indexes": [
                    models.Index(name="deadletters_pollers_pool", fields=["pool"]),
                    models.Index(name="deadletters_pollers_worker", fields=["worker"]),
                ],
            },
        ),
    ]
