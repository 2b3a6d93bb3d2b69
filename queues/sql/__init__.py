"""Render the `.sql` files, which define the functions, views and triggers that `queues.setup.definitions` installs.

The three work tables (inbox, outbox and perspective events) need nearly identical functions. A file that contains
`{{work}}` is therefore a template, and is rendered once per table with its `{{placeholders}}` filled in.
"""

import re
from collections.abc import Iterable, Mapping
from enum import IntEnum
from pathlib import Path
from typing import Any

from django.db.migrations import RunSQL

from queues.core import hooks
from queues.core.dead_letters import ALERT_PREFIX
from queues.core.outcomes import FailureReason
from queues.core.sources import ALL_STREAMS, CATCHING_UP

SQL_DIR = Path(__file__).parent
# In dependency order: PostgreSQL checks the body of a `LANGUAGE sql` function when it is created.
FILES = [
    "delivery_log.sql",
    "counters.sql",
    "work_table.sql",
    "streams.sql",
    "stream_blocks.sql",
    "stream_lanes.sql",
    "pauses.sql",
    "claim.sql",
    "failure_details.sql",
    "outcomes.sql",
    "events.sql",
    "perspectives.sql",
    "controls.sql",
    "cancel.sql",
    "stats.sql",
    "circuits.sql",
    "polling.sql",
    "stalls.sql",
]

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
"""


def name_constants(*enums: type[IntEnum]) -> dict[str, str]:
    """Return a placeholder for each member, such as `FailureReason.UNKNOWN` with the value `99`."""
    return {f"{enum.__name__}.{member.name}": str(member.value) for enum in enums for member in enum}


CONSTANTS = {
    **name_constants(FailureReason),
    "alert_prefix": f"'{ALERT_PREFIX}'",
    "all_streams": f"'{ALL_STREAMS}'::uuid",
    "catching_up": str(CATCHING_UP),
    "hook_prefix": f"'{hooks.PREFIX}'",
    # For functions that only look up rows by key. Their plans are good at any table size, so they are made once.
    "by_key": " SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off",
}


class RunPostgreSQL(RunSQL):
    """RunSQL that does nothing on other databases, so that a host project can run its own tests on SQLite."""

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        if schema_editor.connection.vendor == "postgresql":
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        if schema_editor.connection.vendor == "postgresql":
            super().database_backwards(app_label, schema_editor, from_state, to_state)


def render_definitions() -> str:
    """Return the SQL of this app's files."""
    return render_files([SQL_DIR / name for name in FILES], WORK_TABLES, CONSTANTS)


def render_files(paths: Iterable[Path], tables: Mapping[str, Mapping[str, str]], constants: Mapping[str, str]) -> str:
    """Return the SQL of several files.

    Args:
        paths: The files.
        tables: Placeholder values by table name, used for a file that contains `{{work}}`.
        constants: Placeholder values for every file.
    """
    rendered = []
    for path in paths:
        template = path.read_text(encoding="utf-8")
        for context in tables.values() if "{{work}}" in template else [{}]:
            rendered.append(render_sql(template, {**constants, **context}))
    return "\n".join(rendered)


def render_sql(template: str, context: Mapping[str, str]) -> str:
    """Fill in `{{placeholders}}`. `{{planned}}` is always available and expands to `PLANNER_SETTINGS`.

    Raises:
        KeyError: The template uses a placeholder that has no value.
    """
    values = {"planned": PLANNER_SETTINGS, **context}
    return re.sub(r"\{\{([\w.]+)\}\}", lambda match: values[match[1]], template)
