"""Search every column of every table, as PostgreSQL's catalogue lists them."""

import json
from urllib.parse import quote, quote_plus

from django.db import connection

# Partitions and other tables without a model are included. A partition is reported under its parent's name.
_COLUMNS_SQL = """
SELECT c.oid::regclass::text, coalesce(pg_partition_root(c.oid), c.oid)::regclass::text, quote_ident(a.attname),
       a.atttypid = 'bytea'::regtype
  FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
 WHERE c.relnamespace = current_schema()::regnamespace AND c.relkind IN ('r', 'm')
"""


def find_in_database(*values: str) -> set[tuple[str, str]]:
    """Return the `(table, column)` pairs that contain one of the values, in any case and any common encoding."""
    forms = {
        form.lower()
        for value in values
        for cased in (value, value.lower())
        for form in (cased, quote(cased, safe=""), quote_plus(cased), json.dumps(cased)[1:-1], cased.encode().hex())
    }
    matches = set()
    with connection.cursor() as cursor:
        cursor.execute(_COLUMNS_SQL)
        columns = cursor.fetchall()
        queries = (
            f"SELECT {index}, {f'''encode({column}, 'hex')''' if is_bytes else column}::text FROM {table}"
            for index, (table, _root, column, is_bytes) in enumerate(columns)
        )
        cursor.execute(" UNION ALL ".join(queries))
        for index, text in cursor.fetchall():
            if text and any(form in text.lower() for form in forms):
                matches.add(columns[index][1:3])
    return matches
