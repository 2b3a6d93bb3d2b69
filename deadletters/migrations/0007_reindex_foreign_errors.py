"""Have the workers find the error lines of tracebacks that other programs formatted."""

from django.db import migrations

from queues.sql import RunPostgreSQL

RESET_SQL = """
UPDATE deadletters_search_entries e SET text = NULL
  FROM wh_dead_letters l
 WHERE l.dead_letter_id = e.dead_letter_id AND e.text IS NOT NULL
   AND (l.origin IS NOT NULL OR strpos(l.error_line, 'Traceback (most recent call last)') > 0)
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0006_connector_lease_and_warnings")]

    operations = [RunPostgreSQL(RESET_SQL, RunPostgreSQL.noop)]
