from django.db import migrations, models

from queues.sql import RunPostgreSQL

# Validation errors are now split by field, and failed lookups are no longer split by identifier. This reads one letter
# of each fingerprint. It may mark too many, whose letters then stay where they are.
MARK_REVISED = r"""
WITH revised AS (
    UPDATE deadletters_group_fingerprints f SET is_revised = true
      FROM deadletters_failure_groups g
     WHERE g.group_id = f.group_id AND f.version = 4 AND coalesce((
           SELECT left(l.error_text, 262144) FROM wh_dead_letters l
            WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
            ORDER BY l.dead_lettered_at DESC LIMIT 1), g.sample_line) ~* (
           '(?n)(Validation(Error|Exception)|Invalid)( \[.*\])?: |__init__\(\) missing'
           '|(Unknown|NoSuch|Unsupported|Unrecogni|Missing|Duplicate|NotFound|DoesNotExist|AlreadyExists|NotSupported'
           '|OutOfStock|Invalid|Expired|Discontinued)\w*( \[[^ ]+\]|: [^ ]+$)'
           '|\]: (unknown|no such|unsupported|\w+ [^ ]+ (not found|does not exist))')
    RETURNING f.group_id
)
UPDATE deadletters_failure_groups SET upgraded_at = now() WHERE group_id IN (SELECT group_id FROM revised)
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0042_waits_index"),
    ]

    operations = [
        migrations.AddField("groupfingerprint", "is_revised", models.BooleanField(db_default=False, default=False)),
        migrations.AddIndex(
            "groupfingerprint",
            models.Index(condition=models.Q(("is_revised", True)), fields=["fingerprint"], name="deadletters_revised"),
        ),
        RunPostgreSQL(MARK_REVISED, migrations.RunSQL.noop),
    ]
