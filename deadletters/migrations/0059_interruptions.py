"""Have the letters of interrupted tasks regrouped, because the place of an interruption no longer counts."""

from django.db import migrations

from queues.sql import RunPostgreSQL

# The letters of a fingerprint have the same exception types, so one of them is enough. A fingerprint that is marked
# without need keeps its letters.
MARK_REVISED = """
WITH revised AS (
    UPDATE deadletters_group_fingerprints f SET is_revised = true
     WHERE f.version = 4 AND (
           SELECT l.error_text FROM wh_dead_letters l
            WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
            ORDER BY l.dead_lettered_at DESC LIMIT 1
           ) ~ ('TimeLimitExceeded|JobTimeoutException|Worker(Shutdown|Terminate)|GreenletExit|timeout[.]Timeout'
                || '|exceptions[.]Terminated|SystemExit|KeyboardInterrupt|RecursionError|MemoryError|CancelledError'
                || '|shutdown[.]Shutdown|StackOverflowError|OutOfMemoryException')
    RETURNING f.group_id
)
UPDATE deadletters_failure_groups SET upgraded_at = now() WHERE group_id IN (SELECT group_id FROM revised);
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0058_likeness_index")]

    operations = [RunPostgreSQL(MARK_REVISED, migrations.RunSQL.noop)]
