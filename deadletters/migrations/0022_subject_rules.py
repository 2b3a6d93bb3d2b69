from django.db import migrations, models

import deadletters.models.subjects


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0021_build_retry_label"),
    ]

    operations = [
        migrations.CreateModel(
            name="SubjectScan",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("position", models.UUIDField(null=True)),
                ("checked", models.BigIntegerField(default=0)),
                ("total", models.BigIntegerField(null=True)),
            ],
            options={
                "db_table": "deadletters_subject_scans",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SubjectRule",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "subject_type",
                    models.CharField(
                        help_text="Such as “order”.",
                        max_length=50,
                        validators=[deadletters.models.subjects.validate_subject_type],
                    ),
                ),
                (
                    "expression",
                    models.CharField(
                        help_text="JMESPath for an ID or a list of IDs, such as arguments.order_id.",
                        max_length=200,
                        validators=[deadletters.models.subjects.validate_expression],
                    ),
                ),
                ("source", models.CharField(blank=True, default="", max_length=200)),
                (
                    "message_type",
                    models.CharField(
                        blank=True,
                        help_text="A type or a task name, or a pattern such as “shop.*”. Leave empty for all types.",
                        max_length=200,
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_subject_rules",
                "required_db_vendor": "postgresql",
                "constraints": [
                    models.UniqueConstraint(
                        fields=("subject_type", "expression", "source", "message_type"),
                        name="deadletters_subject_rules_unique",
                        violation_error_message="This rule exists already.",
                    )
                ],
            },
        ),
    ]
