from django.db import migrations, models
from django.db.models.functions import Left

from queues.sql import RunPostgreSQL

RECORD_DEAD_EVENTS = """
INSERT INTO queues_dead_events (perspective_name, event_id)
SELECT l.perspective_name, (l.source_row ->> 'event_id')::uuid FROM wh_dead_letters l
 WHERE l.source_table = 'wh_perspective_events' AND length(l.perspective_name) <= 200 AND l.recovery_status <> 3
   AND l.source_row ->> 'event_id' ~* '^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$'
   AND NOT EXISTS (
       SELECT FROM deadletters_occurrences o
        WHERE o.dead_letter_id = l.dead_letter_id AND o.skip_reason = 'The perspective has already applied this event.')
    ON CONFLICT DO NOTHING
"""

# Dead-lettering an event now writes one more table.
GRANT_TO_CLIENTS = """
DO $$
DECLARE
    v_role text;
BEGIN
    FOR v_role IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END
          FROM pg_class c, aclexplode(c.relacl) a
         WHERE c.oid = 'wh_dead_letters'::regclass AND a.privilege_type = 'INSERT'
           AND a.grantee <> c.relowner
    LOOP
        EXECUTE 'GRANT INSERT ON queues_dead_events TO ' || v_role;
    END LOOP;
END $$
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0035_task_count_times"),
        ("queues", "0004_perspectives"),
    ]

    operations = [
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                Left("perspective_name", 200),
                models.F("recovery_status"),
                condition=models.Q(("perspective_name__isnull", False)),
                name="wh_dead_letters_perspective",
            ),
        ),
        RunPostgreSQL([RECORD_DEAD_EVENTS, GRANT_TO_CLIENTS], RunPostgreSQL.noop),
    ]
