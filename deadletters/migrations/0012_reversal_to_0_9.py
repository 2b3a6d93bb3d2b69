"""On the way back to version 0.9.0, convert the values that it would misread. Forwards, this does nothing.

As the last migration, it is the first to be reversed, so the installed triggers still have all their columns. It locks
only rows.
"""

# ruff: noqa: S608 - the SQL is built from constants.

from django.db import migrations

from queues.sql import RunPostgreSQL

# Version 0.9.0 gives new failures fingerprints of version 4, and never regroups those of version 5. That is harmless if
# the same value has both versions in one group, which is the usual case. Such letters need not be rewritten.
UNCHANGED = """(
    SELECT fingerprint FROM deadletters_group_fingerprints new JOIN deadletters_group_fingerprints old
     USING (fingerprint, group_id) WHERE new.version = 5 AND old.version = 4 AND new.site IS NOT NULL)"""
CHANGED = f"(SELECT * FROM deadletters_group_fingerprints WHERE version = 5 AND fingerprint NOT IN {UNCHANGED})"

# Any other error would get a second group, without the owner, mute and legal holds of the first. So its letters get the
# version 3, which both releases regroup. The installed trigger moves the counts. The rows of version 5 stay, because
# earlier failures and legal holds refer to them.
RETIRE_FINGERPRINTS = f"""
INSERT INTO deadletters_group_fingerprints (fingerprint, version, group_id, site)
SELECT fingerprint, 3, group_id, site FROM {CHANGED} f
    ON CONFLICT (fingerprint, version) DO UPDATE SET group_id = excluded.group_id, site = excluded.site;

INSERT INTO deadletters_fingerprint_sources
       (source_table, fingerprint, version, first_seen_at, last_seen_at, created_at, regressed_at)
SELECT s.source_table, fingerprint, 3, s.first_seen_at, s.last_seen_at, s.created_at, s.regressed_at
  FROM deadletters_fingerprint_sources s JOIN {CHANGED} f USING (fingerprint, version)
    ON CONFLICT DO NOTHING;

-- A merge lists the fingerprints that undoing it moves back.
UPDATE deadletters_group_aliases a
   SET snapshot = jsonb_set(a.snapshot, '{{fingerprints}}', (a.snapshot -> 'fingerprints') || to_jsonb(ARRAY(
           SELECT jsonb_build_array(f.fingerprint, 3) FROM {CHANGED} f
            WHERE jsonb_build_array(f.fingerprint, 5) IN (SELECT jsonb_array_elements(a.snapshot -> 'fingerprints')))))
 WHERE a.snapshot ? 'fingerprints';

UPDATE wh_dead_letters SET error_fingerprint_version = 3
 WHERE error_fingerprint_version = 5 AND error_fingerprint NOT IN {UNCHANGED};

-- A fingerprint without a site marks its group as provisional. Regrouping fails if letters move within such a group.
UPDATE deadletters_group_fingerprints old SET site = new.site
  FROM deadletters_group_fingerprints new
 WHERE old.version = 4 AND old.site IS NULL AND new.version = 5 AND old.fingerprint = ANY (new.replaces);
DELETE FROM deadletters_group_fingerprints WHERE version = 5 AND site IS NULL;

-- A fingerprint inherits nothing from one that it has already replaced. But holds may have been placed since then.
UPDATE deadletters_group_fingerprints SET replaces = '{{}}'
 WHERE version IN (4, 5) AND (fingerprint::text || replaces) && ARRAY(SELECT fingerprint::text FROM {CHANGED} f);
"""

# A recovering letter (status 1) must be held again if it fails. 'inspect' would end there, but 'noted' does not.
CONVERT_HOLDS = """
-- The counting trigger may have cached a plan for a few rows, which takes quadratic time for many.
DISCARD PLANS;

UPDATE wh_dead_letters
   SET hold_reason = CASE WHEN hold_reason = 'erased' AND recovery_status = 1 THEN 'noted' ELSE 'inspect' END
 WHERE hold_reason IN ('erased', 'older_run');

UPDATE deadletters_recovery_items SET reason = 'held' WHERE reason = 'older_run';
"""

# The search index is rebuilt for the newest masking rules that are in use. Version 0.9.0 would first wait for ours.
FORGET_MASKING_RULES = "DELETE FROM deadletters_index_versions"


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0011_letters_by_schedule")]

    operations = [
        RunPostgreSQL(RunPostgreSQL.noop, FORGET_MASKING_RULES),
        RunPostgreSQL(RunPostgreSQL.noop, CONVERT_HOLDS),
        RunPostgreSQL(RunPostgreSQL.noop, RETIRE_FINGERPRINTS),
    ]
