"""Install the functions, triggers and storage settings in `deadletters/sql/`."""

from django.db import migrations

from deadletters.sql import CONSTANTS, SNAPSHOTS, SQL_DIR
from queues.sql import load_sql

# In dependency order: PostgreSQL checks the body of a `LANGUAGE sql` function when it is created.
FILES = [
    "letters.sql",
    "fingerprints.sql",
    "counts.sql",
    "policies.sql",
    "move.sql",
    "move_calls.sql",
    "hooks.sql",
    "broker.sql",
    "connectors.sql",
    "emit.sql",
    "recover.sql",
    "triage.sql",
    "edits.sql",
    "purge.sql",
    "archive.sql",
    "search.sql",
    "replays.sql",
    "schedule.sql",
    "runs.sql",
    "timeouts.sql",
]


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0001_initial"), ("queues", "0002_functions")]

    operations = [load_sql(SQL_DIR / name, SNAPSHOTS, CONSTANTS) for name in FILES]
