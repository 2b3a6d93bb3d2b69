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
    encodings = {
        encoded.lower()
        for value in values
        for text in (value, value.lower())
        for encoded in (text, quote(text, safe=""), quote_plus(text), json.dumps(text)[1:-1], text.encode().hex())
    }
    matches = set()
    with connection.cursor() as cursor:
        cursor.execute(_COLUMNS_SQL)
        columns = cursor.fetchall()
        queries = []
        for index, (table, _parent_table, column, is_bytes) in enumerate(columns):
            expression = f"encode({column}, 'hex')" if is_bytes else column
            queries.append(f"SELECT {index}, {expression}::text FROM {table}")
        cursor.execute(" UNION ALL ".join(queries))
        for index, text in cursor.fetchall():
            if text and any(encoded in text.lower() for encoded in encodings):
                _table, parent_table, column, _is_bytes = columns[index]
                matches.add((parent_table, column))
    return matches
