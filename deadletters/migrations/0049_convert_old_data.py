"""Convert or refuse the data of versions 0.1.0 and 0.2.0 that version 0.3.0 converted only when it read them.

A database that version 0.3.0 created has none. The statements call no SQL functions of ours, which may not exist yet.
"""

from typing import Any

from django.core.management import CommandError
from django.db import migrations, models

from queues.sql import RunPostgreSQL

MAX_LISTED = 10

# The groups that have a fingerprint of version 0.1.0.
OLD_GROUPS = """
SELECT g.* FROM deadletters_failure_groups g
 WHERE g.upgraded_at IS NOT NULL
   AND EXISTS (SELECT FROM deadletters_group_fingerprints f WHERE f.group_id = g.group_id AND f.version IN (2, 3))
"""

# Only version 0.3.0 can move an old letter to its group, or find the old group whose hold covers a new letter.
UNGROUPED_LETTERS = f"""
SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.error_fingerprint_version = 3
UNION ALL
SELECT l.dead_letter_id FROM wh_dead_letters l
 WHERE l.error_fingerprint_version = 4 AND EXISTS ({OLD_GROUPS}) AND NOT EXISTS (
       SELECT FROM deadletters_group_fingerprints f
        WHERE f.fingerprint = l.error_fingerprint AND f.version = 4 AND f.site IS NOT NULL)
"""  # noqa: S608 - built from constants

# Their letters were purged before they could get a new fingerprint, so no later failure would join these groups.
UNREACHABLE_GROUPS = f"""
SELECT g.group_id FROM ({OLD_GROUPS}) g
 WHERE (g.held_at IS NOT NULL OR g.muted_until > now() OR g.muted_until_generation <> '')
   AND NOT EXISTS (SELECT FROM deadletters_group_fingerprints f WHERE f.group_id = g.group_id AND f.version = 4)
   AND NOT EXISTS (
       SELECT FROM deadletters_group_fingerprints f
         JOIN wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
        WHERE f.group_id = g.group_id)
"""  # noqa: S608 - built from constants

PARTIAL_ERASURES = "SELECT DISTINCT started_at::date FROM deadletters_erasures WHERE sources IS NOT NULL"

# In this order, because regrouping can make a group reachable.
REFUSALS = {
    UNGROUPED_LETTERS: (
        "Some letters are not in their final groups yet, such as {}. With commit 34b8d872 installed, let its "
        "workers run, which takes half an hour for each million letters. Then stop them, and run the management "
        "command `dead_letters run-scheduled` for the newest letters."
    ),
    UNREACHABLE_GROUPS: (
        "These groups of version 0.1.0 are held or muted, but have no letters by which this version could recognize "
        "their errors: {}. With commit 34b8d872 installed, run the management command `dead_letters triage --group ID "
        "--decision none --mute-until '' --mute-until-build ''` for each. If such an error must not be recovered "
        "automatically, add a manual policy for it."
    ),
    PARTIAL_ERASURES: (
        "Version 0.1.0 has erased subjects from only some sources, on {}. Every erasure now covers all sources, so "
        "their earlier letters could no longer be restored from any archive. With commit 34b8d872 installed, restore "
        "the archives that you need. Then run this SQL: UPDATE deadletters_erasures SET sources = NULL;"
    ),
}

# A process of version 0.2.0 that outlived its upgrade has written these. The code "other" needs a person.
MOVE_WARNINGS = """
UPDATE wh_dead_letters
   SET origin = origin - 'warnings', warnings = nullif(coalesce(warnings, '[]') || to_jsonb(ARRAY(
           SELECT jsonb_build_object('code', 'other', 'text', sentence, 'since', now())
             FROM jsonb_array_elements_text(origin -> 'warnings') AS sentence)), '[]')
 WHERE origin ? 'warnings'
"""

# Version 0.1.0 stored its failure to send an imported letter as the letter's own. No policy applied to such a letter.
WARN_ABOUT_FAILED_SENDS = """
UPDATE wh_dead_letters
   SET row_version = row_version + 1, warnings = coalesce(warnings, '[]') || jsonb_build_object(
           'code', 'other', 'text', 'An earlier recovery could not be sent. Check its error.', 'since', now())
 WHERE origin IS NOT NULL AND cause IS DISTINCT FROM 'imported' AND recovery_status <> 3  -- Recovered
"""

# Version 0.1.0 stored no route. Version 0.3.0 derived one before sending, which could change the destination.
WARN_ABOUT_MISSING_ROUTES = """
UPDATE wh_dead_letters
   SET row_version = row_version + 1, warnings = coalesce(warnings, '[]') || jsonb_build_object(
           'code', 'route', 'text', 'The queue where it failed was not recorded. Check its destination.',
           'since', now())
 WHERE origin ->> 'label' IN ('RabbitMQ', 'Amazon SQS') AND NOT origin ? 'route'
   AND (destination IS NOT NULL OR NOT origin ? 'unrecoverable_reason')
   AND recovery_status NOT IN (1, 3)  -- Recovering, Recovered
"""

# These kept an earlier name of their table, which a new database does not have.
RENAME_OBJECTS = """
ALTER SEQUENCE IF EXISTS deadletters_subject_scans_id_seq RENAME TO deadletters_subject_settings_id_seq;
ALTER INDEX IF EXISTS deadletters_subject_scans_pkey RENAME TO deadletters_subject_settings_pkey;
"""

CONVERSIONS = [MOVE_WARNINGS, WARN_ABOUT_FAILED_SENDS, WARN_ABOUT_MISSING_ROUTES]


def check_data(connection: Any) -> None:
    """Refuse data that only version 0.3.0 can convert. `queues.setup.migrating` calls this before anything changes."""
    with connection.cursor() as cursor:
        for query, advice in REFUSALS.items():
            cursor.execute(f"{query} LIMIT {MAX_LISTED}")
            if names := ", ".join(str(name) for (name,) in cursor.fetchall()):
                raise CommandError(
                    "The database still has data from before Deadletters 0.3.0. Nothing was changed.\n"
                    f"{advice.format(names)}\nThen install this version and migrate again."
                )


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0001_squashed_0048")]

    operations = [
        migrations.RemoveField("erasure", "sources"),
        # The condition no longer includes fingerprint version 3.
        migrations.RemoveIndex("deadletter", "wh_dead_letters_refingerprint"),
        migrations.AddIndex(
            "deadletter",
            models.Index(
                name="wh_dead_letters_refingerprint",
                fields=["error_fingerprint_version", "error_fingerprint"],
                condition=models.Q(error_fingerprint_version=1, fingerprint_checked_at=None)
                | models.Q(
                    models.Q(error_text=None) | models.Q(error_text__regex=r"^\s*$"), error_fingerprint_version=2
                ),
            ),
        ),
        RunPostgreSQL(CONVERSIONS, RunPostgreSQL.noop),
        RunPostgreSQL([RENAME_OBJECTS], RunPostgreSQL.noop),
    ]
