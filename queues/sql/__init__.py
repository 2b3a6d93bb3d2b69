"""Render the `.sql` files, which define the functions, views and triggers that `queues.setup.definitions` installs.

`docs/sql.md` explains the templates, every placeholder, the lock order and the planner workarounds.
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

# The value of `{{planned}}`.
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
"""The placeholder values for each work table."""


def name_constants(*enums: type[IntEnum]) -> dict[str, str]:
    """Return a placeholder for each member, such as `FailureReason.UNKNOWN` with the value `99`."""
    return {f"{enum.__name__}.{member.name}": str(member.value) for enum in enums for member in enum}


CONSTANTS = {
    **name_constants(FailureReason),
    "alert_prefix": f"'{ALERT_PREFIX}'",
    "all_streams": f"'{ALL_STREAMS}'::uuid",
    "catching_up": str(CATCHING_UP),
    "hook_prefix": f"'{hooks.PREFIX}'",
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
        contexts: Iterable[Mapping[str, str]] = tables.values() if "{{work}}" in template else [{}]
        for context in contexts:
            rendered.append(render_sql(template, {**constants, **context}))
    return "\n".join(rendered)


def render_sql(template: str, context: Mapping[str, str]) -> str:
    """Fill in `{{placeholders}}`. `{{planned}}` is always available and expands to `PLANNER_SETTINGS`.

    Raises:
        KeyError: The template uses a placeholder that has no value.
    """
    values = {"planned": PLANNER_SETTINGS, **context}
    return re.sub(r"\{\{([\w.]+)\}\}", lambda match: values[match[1]], template)
