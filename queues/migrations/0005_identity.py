from django.db import migrations

from queues.sql import RunPostgreSQL

# The table has no model, so that `dumpdata`, `loaddata` and `flush` leave it alone. See queues/sql/restores.sql.
CREATE = """
CREATE TABLE queues_identity (id integer PRIMARY KEY CHECK (id = 1), table_oid bigint, row_xmin bigint, cluster bigint)
"""


class Migration(migrations.Migration):
    dependencies = [
        ("queues", "0004_seen_message_type"),
    ]

    operations = [
        RunPostgreSQL(CREATE, "DROP TABLE queues_identity"),
    ]
