"""Change the label of the policy mode `manual`, and the names that were generated from its old label."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

# The policy form recognises a generated name by generating it again, and only then updates it when the policy changes.
# With its old name, a policy that was switched to automatic recovery would still claim to be manual.
RENAME_POLICIES = """
WITH policies AS (
    SELECT id, coalesce(nullif(message_type, ''), nullif(error_class, ''), nullif(source, ''), 'all letters') AS letters
      FROM deadletters_recovery_policies WHERE mode = 'manual'
)
UPDATE deadletters_recovery_policies p SET name = left('Handle ' || policies.letters || ' manually', 100)
  FROM policies
 WHERE p.id = policies.id AND p.name = left('Leave ' || policies.letters || ' to a person', 100)
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0077_emergencies"),
    ]

    operations = [
        migrations.AlterField(
            model_name="recoverypolicy",
            name="mode",
            field=models.TextField(
                choices=[
                    ("manual", "Manual"),
                    ("recover", "Recover failures"),
                    ("repeat", "Also recover tasks that may have done their work"),
                ],
                db_default="recover",
                default="recover",
            ),
        ),
        RunPostgreSQL(RENAME_POLICIES, migrations.RunSQL.noop),
    ]
