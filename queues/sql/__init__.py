"""Load SQL files as migration operations.

The three work tables (inbox, outbox and perspective events) need nearly identical functions. A file that contains
`{{work}}` is therefore a template, and is run once per table with its `{{placeholders}}` filled in.
"""

import re
from collections.abc import Mapping
from enum import IntEnum
from pathlib import Path
from typing import Any

from django.db.migrations import RunSQL

from queues.core.outcomes import FailureReason

SQL_DIR = Path(__file__).parent

# Planner settings for functions that run for every message. A queue can grow from empty to millions of rows before
# its statistics are updated, so cached plans and sequential scans are unsafe. Bitmap scans are disabled because they
# read every matching index entry even when only the first row is needed.
PLANNER_SETTINGS = (
    " SET plan_cache_mode = force_custom_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off"
)

_MESSAGE_PLACEHOLDERS = {
    "id": "message_id",
    "type": "w.message_type",
    "bytes": "coalesce(w.envelope_bytes, pg_column_size(w.event_data))",
    "in_queue": "",
    "has_unordered": "true",
    "fillfactor": "42",
}
WORK_TABLES: Mapping[str, Mapping[str, str]] = {
    "wh_inbox": {
        "work": "wh_inbox",
        "queue": "'wh_inbox'",
        "lane": "w.message_type",
        "lanes": "the message type",
        **_MESSAGE_PLACEHOLDERS,
    },
    "wh_outbox": {
        "work": "wh_outbox",
        "queue": "'wh_outbox'",
        "lane": "coalesce(w.destination, '')",
        "lanes": "the destination",
        **_MESSAGE_PLACEHOLDERS,
    },
    "wh_perspective_events": {
        "work": "wh_perspective_events",
        "queue": "'wh_perspective_events:' || w.perspective_name",
        "in_queue": " AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)",
        "lane": "w.perspective_name",
        "lanes": "the perspective",
        "has_unordered": "false",
        "fillfactor": "50",
        "id": "event_work_id",
        "type": "w.perspective_name",
        "bytes": "coalesce(w.envelope_bytes, 0)",
    },
}
"""Placeholder values for each work table. Expressions refer to the work row as `w`.

- `work`, `id`: the table name and its primary key column.
- `type`: the value that selects the handler.
- `bytes`: the payload size.
- `queue`: the row's queue name in `wh_streams`.
- `in_queue`: an extra condition that restricts rows to the queue `p_queue`.
- `lane`: the unit of pausing and fair scheduling. `lanes` describes it in SQL comments.
- `has_unordered`: whether the table can contain rows without a stream.
- `fillfactor`: leaves room to claim every row of a page in place. A lease adds 40 bytes to a row.
"""


def name_constants(*enums: type[IntEnum]) -> dict[str, str]:
    """Return a placeholder for each member, such as `FailureReason.UNKNOWN` with the value `99`."""
    return {f"{enum.__name__}.{member.name}": str(member.value) for enum in enums for member in enum}


CONSTANTS = name_constants(FailureReason)


class RunPostgreSQL(RunSQL):
    """RunSQL that does nothing on other databases, so that a host project can run its own tests on SQLite."""

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        if schema_editor.connection.vendor == "postgresql":
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        if schema_editor.connection.vendor == "postgresql":
            super().database_backwards(app_label, schema_editor, from_state, to_state)


def load_sql(
    path: Path, tables: Mapping[str, Mapping[str, str]] = WORK_TABLES, constants: Mapping[str, str] = CONSTANTS
) -> RunSQL:
    """Return a reversible migration operation that runs a SQL file.

    Args:
        path: The file to run.
        tables: Placeholder values by table name, used if the file contains `{{work}}`.
    """
    template = path.read_text(encoding="utf-8")
    contexts = list(tables.values()) if "{{work}}" in template else [{}]
    sql = "\n".join(render_sql(template, {**constants, **context}) for context in contexts)
    return RunPostgreSQL(sql, reverse_sql=[*build_reverse_sql(sql)])


def render_sql(template: str, context: Mapping[str, str]) -> str:
    """Fill in `{{placeholders}}`. `{{planned}}` is always available and expands to `PLANNER_SETTINGS`.

    Raises:
        KeyError: The template uses a placeholder that has no value.
    """
    values = {"planned": PLANNER_SETTINGS, **context}
    return re.sub(r"\{\{([\w.]+)\}\}", lambda match: values[match[1]], template)


def build_reverse_sql(sql: str) -> list[str]:
    """Return statements that drop the triggers, functions, views, statistics and identities that `sql` creates.

    Only statements that start in the first column are recognised, and functions must not be overloaded. Tables and
    their storage parameters are left for the initial migration to drop.
    """
    triggers = re.findall(r"^CREATE TRIGGER (\w+)[^;]*?\sON (\w+)", sql, re.MULTILINE)
    objects = re.findall(r"^CREATE (FUNCTION|VIEW|STATISTICS) (\w+)", sql, re.MULTILINE)
    identities = re.findall(r"^(ALTER TABLE \w+ ALTER COLUMN \w+) ADD GENERATED", sql, re.MULTILINE)
    return [
        *(f"DROP TRIGGER {name} ON {table}" for name, table in triggers),
        *(f"DROP {kind} {name}" for kind, name in reversed(objects)),
        *(f"{alter_column} DROP IDENTITY" for alter_column in identities),
    ]
