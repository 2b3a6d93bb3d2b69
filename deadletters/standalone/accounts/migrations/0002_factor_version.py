"""Count the changes to each user's second factors."""

import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models


def end_sessions(apps, schema_editor):
    """End the sessions of the users who have a second factor, since some may have begun without it."""
    version_model, using = apps.get_model("deadletters_accounts", "FactorVersion"), schema_editor.connection.alias
    user_ids = apps.get_model("mfa", "Authenticator").objects.using(using).values_list("user_id", flat=True)
    version_model.objects.using(using).bulk_create(version_model(user_id=pk, number=1) for pk in set(user_ids))


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters_accounts", "0001_initial"),
        ("mfa", "0001_initial"),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name="FactorVersion",
            fields=[
                (
                    "user",
                    models.OneToOneField(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        primary_key=True,
                        related_name="+",
                        serialize=False,
                        to=settings.AUTH_USER_MODEL,
                    ),
                ),
                ("number", models.PositiveIntegerField(default=0)),
            ],
            options={"db_table": "account_factor_versions", "default_permissions": ()},
        ),
        migrations.RunPython(end_sessions, migrations.RunPython.noop),
    ]
