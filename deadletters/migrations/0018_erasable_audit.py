"""Add the erasable part of audit entries, the client's address and API token, and the names of tokens."""

import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0017_waiting_runs")]

    operations = [
        migrations.CreateModel(
            name="AuditText",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("before", models.JSONField(null=True)),
                ("after", models.JSONField(null=True)),
                ("reason", models.TextField(db_default="")),
                ("erased_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_audit_texts",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="TokenName",
            fields=[
                ("token_id", models.TextField(primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=100)),
            ],
            options={
                "db_table": "deadletters_token_names",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.AlterModelOptions(
            name="operatoraction",
            options={
                "permissions": [("audit_accounts", "Can view the audit of accounts and the addresses of other users")],
                "required_db_vendor": "postgresql",
                "verbose_name": "operator action",
            },
        ),
        # These three fields are renamed, but their columns are not.
        migrations.AlterField("operatoraction", "before", models.JSONField(db_column="before", null=True)),
        migrations.AlterField("operatoraction", "after", models.JSONField(db_column="after", null=True)),
        migrations.AlterField("operatoraction", "reason", models.TextField(db_column="reason", db_default="")),
        migrations.RenameField("operatoraction", "before", "fixed_before"),
        migrations.RenameField("operatoraction", "after", "fixed_after"),
        migrations.RenameField("operatoraction", "reason", "fixed_reason"),
        migrations.AddField("operatoraction", "ip_address", models.GenericIPAddressField(null=True)),
        migrations.AddField("operatoraction", "token_id", models.TextField(db_default="")),
        migrations.AddField("operatoraction", "token_name", models.TextField(db_default="")),
        migrations.AddField(
            "operatoraction",
            "text",
            models.ForeignKey(
                db_index=False,
                null=True,
                on_delete=django.db.models.deletion.DO_NOTHING,
                related_name="entries",
                to="deadletters.audittext",
            ),
        ),
    ]
