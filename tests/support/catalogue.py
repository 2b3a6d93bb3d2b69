"""Search the whole database for a value, using PostgreSQL's system catalogue to list the tables and columns."""

import json
from urllib.parse import quote, quote_plus

from django.db import connection

# Returns (table, parent table, quoted column name, is bytea) for each column of every table and materialized view,
# including those without a Django model. The parent of a table that is not a partition is the table itself.
_COLUMNS_SQL = """
SELECT c.oid::regclass::text, coalesce(pg_partition_root(c.oid), c.oid)::regclass::text, quote_ident(a.attname),
       a.atttypid = 'bytea'::regtype
  FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
 WHERE c.relnamespace = current_schema()::regnamespace AND c.relkind IN ('r', 'm')
"""


def find_in_database(*values: str) -> set[tuple[str, str]]:
    """Return the `(table, column)` pairs that contain any of the values, ignoring case.

    A value is also found if it is URL-encoded, JSON-escaped, or stored as bytes or in hexadecimal. A match in a
    partition is reported under the name of its parent table.
    """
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
