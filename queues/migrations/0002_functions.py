"""Install the functions, triggers and storage settings in `queues/sql/`."""

from django.db import migrations

from queues.sql import SQL_DIR, load_sql

# In dependency order: PostgreSQL checks the body of a `LANGUAGE sql` function when it is created.
FILES = [
    "delivery_log.sql",
    "counters.sql",
    "work_table.sql",
    "streams.sql",
    "stream_blocks.sql",
    "stream_lanes.sql",
    "claim.sql",
    "outcomes.sql",
    "events.sql",
    "controls.sql",
    "stats.sql",
    "circuits.sql",
]


class Migration(migrations.Migration):
    dependencies = [("queues", "0001_initial")]

    operations = [load_sql(SQL_DIR / name) for name in FILES]
