"""Record which subject rules have seen a letter, and give letters the subjects of all their failures."""

from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models

from queues.sql import RunPostgreSQL

# The triggers may not be installed, so they are suspended and the counts are written here.
RESTORE_SUBJECTS = """
SET LOCAL deadletters.counted = 'on';
WITH missing AS (
    SELECT l.dead_letter_id, k.type, k.id,
           row_number() OVER (PARTITION BY l.dead_letter_id ORDER BY min(o.number), min(s.number)) AS number
      FROM wh_dead_letters l JOIN deadletters_occurrences o USING (dead_letter_id),
           jsonb_path_query(o.failure_detail, '$.subjects[0 to 999]') WITH ORDINALITY AS s(subject, number),
           LATERAL (SELECT s.subject ->> 'type' AS type, s.subject ->> 'id' AS id) k
     WHERE l.occurrence_count > 1 AND k.type IS NOT NULL AND k.id IS NOT NULL AND NOT EXISTS (
           SELECT FROM deadletters_subjects e WHERE (e.dead_letter_id, e.type, e.id) = (l.dead_letter_id, k.type, k.id))
     GROUP BY 1, 2, 3
), added AS (
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT m.dead_letter_id, last.position + m.number, m.type, m.id,
           md5(length(m.type)::text || ':' || m.type || ':' || m.id)::uuid
      FROM missing m,
           LATERAL (SELECT coalesce(max(e.position), 0) AS position FROM deadletters_subjects e
                     WHERE e.dead_letter_id = m.dead_letter_id AND e.position < 1000000) last
    RETURNING *
)
INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
SELECT a.subject_key, a.type, a.id, l.recovery_status, count(*), max(l.dead_lettered_at)
  FROM added a JOIN wh_dead_letters l USING (dead_letter_id) GROUP BY 1, 2, 3, 4;
SET LOCAL deadletters.counted = 'off';
"""

# The scan then removes these subjects if their rule has been deleted, even if no other rule remains.
MARK_RULE_SUBJECTS = """
UPDATE deadletters_search_entries SET subjects_version = '0'
 WHERE dead_letter_id IN (SELECT dead_letter_id FROM deadletters_subjects WHERE position >= 1000000)
   AND NOT EXISTS (SELECT FROM deadletters_subject_rules)
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0024_mutes_and_build_retries")]

    operations = [
        # The table is reused, so that the privileges on it remain.
        RunPostgreSQL("DELETE FROM deadletters_subject_scans", RunPostgreSQL.noop),
        migrations.RenameModel("SubjectScan", "SubjectSettings"),
        migrations.AlterModelTable("SubjectSettings", "deadletters_subject_settings"),
        migrations.RemoveField("SubjectSettings", "position"),
        migrations.RemoveField("SubjectSettings", "checked"),
        migrations.RemoveField("SubjectSettings", "total"),
        migrations.AddField("SubjectSettings", "digest", models.TextField(default="")),
        migrations.AddField("SubjectSettings", "subject_types", ArrayField(models.TextField(), default=list)),
        # The default makes the removal reversible.
        migrations.AlterField("Erasure", "last_occurrence_id", models.BigIntegerField(default=0)),
        migrations.RemoveField("Erasure", "last_occurrence_id"),
        migrations.RemoveField("Erasure", "kept_letter_ids"),
        migrations.AddField(
            "Occurrence", "replaced_fingerprint", models.CharField(editable=False, max_length=16, null=True)
        ),
        migrations.AddField("LetterSearchEntry", "subjects_version", models.TextField(db_collation="C", db_default="")),
        migrations.AddIndex(
            "LetterSearchEntry", models.Index(fields=["subjects_version"], name="deadletters_search_subjects")
        ),
        RunPostgreSQL([MARK_RULE_SUBJECTS], RunPostgreSQL.noop),
        RunPostgreSQL(RESTORE_SUBJECTS, "DROP VIEW IF EXISTS deadletters_legally_held, deadletters_possibly_held"),
    ]
