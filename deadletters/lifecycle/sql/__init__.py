"""The SQL functions and triggers that change letters.

The `.sql` files are templates. This module lists them in `FILES`, and defines the values of their `{{placeholders}}`:
`CONSTANTS` for every file, and `SNAPSHOTS` for the files that are rendered once for each queue table. `migrate`
installs the result of `render_definitions`.

- `rules/` decides what may happen to a letter. Start with `decide.sql`.
- `arrival/` creates letters from failed messages.
- `letters/` edits, archives and deletes letters.
- `groups/` counts letters. Its `deadletters_count_updated` also checks each change of a letter's status.
- `connectors/` imports letters from other systems, and returns them.
- `recovery/` sends letters again, and records the outcomes.

Arguments start with `p_`, and local variables with `v_`. `docs/sql.md` has more about each of the following subjects.

Terms:

- A letter's *snapshot* is `DeadLetter.source_row`: a JSON copy of its message's columns, from which a recovery rebuilds
  the message. A run's snapshot is unrelated.

Placeholders:

- `{{work}}` is a queue table: `wh_inbox`, `wh_outbox` or `wh_perspective_events`. A file that contains it is rendered
  once for each table. `{{id}}` is the table's primary key. For its row `w`, `{{queue}}` is the queue's name, and
  `{{lane}}` is its lane. `{{in_queue}}` selects the rows of the queue `p_queue`.
- `{{by_key}}` and `{{planned}}` are a function's planner settings. Both turn off sequential scans and JIT compilation.
  `{{by_key}}` caches one plan, which suits lookups by key. `{{planned}}` plans every call anew.
- `{{RecoveryStatus.HELD}}` and the like are the numbers of enum members.
- `{{envelope}}`, `{{metadata}}`, `{{snapshot}}` and the like compute a letter's columns from the message row `g`.
  For a perspective, `{{from_event}}` joins the stored event.
- Most others are Python constants of the same name, such as `{{max_wait}}` for `MAX_WAIT` in `lifecycle/rules.py`.

Planner idioms:

A table can grow from empty to millions of rows before PostgreSQL updates its statistics. Until then, reading the whole
table looks cheap to the planner. These idioms force a plan that works at any size, and do not change the result:

- `JOIN LATERAL (SELECT ... WHERE key = ... LIMIT 1)` is a join that looks up each row by its key.
- `key = ANY (ARRAY(SELECT ...))` means `key IN (SELECT ...)`, but runs the subquery once and then uses the index.
  A redundant `key = ANY (array)` beside a join also selects the rows through the index.
- `(condition) IS TRUE` and `column + 0` hide a condition from the planner, so that it does not choose the wrong index.
  Outside `WHERE`, `IS TRUE` only turns NULL into false.
- `a >= x AND a <= x` with `ORDER BY a` means `a = x`. With `SET enable_sort = off`, only an index on `a` fits.
- `OFFSET 0` and `AS MATERIALIZED` keep a subquery apart from the outer query, so its work is not repeated or reordered.
- `CASE WHEN a THEN b END` as a condition means `a AND b`, with `a` tested first.

Lock order:

To avoid deadlocks, code locks rows in this order: the run, groups, letters by ID, streams, messages, and then a
letter's subjects, tokens, occurrences and items. "Locks:" in a function's comment lists the locks that it takes.
`docs/sql.md` is the full reference, and lists the code that departs from this order.
"""

import json
from collections.abc import Iterable, Mapping
from enum import Enum
from pathlib import Path

from django.db.models import IntegerField
from psycopg.sql import Literal

from deadletters.common.calls import MAX_HIDDEN_LENGTH
from deadletters.common.failures.reasons import EXPIRY_REASONS, LOST_WORKER_REASONS
from deadletters.lifecycle import rules
from deadletters.models import DeadLetter, Decision, Disposition, HoldReason, RecoveryStatus
from deadletters.models.activity import ERASED
from deadletters.models.letters import (
    QUEUE_POSITION_SQL,
    RETIRED_VERSIONS,
    SCHEDULED_RUNS_SQL,
    WAIT_KEY_SQL,
    LetterFacts,
)
from deadletters.models.sources import WORKER_TIMEOUT
from deadletters.models.subjects import RULE_POSITION
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.outcomes import OUTAGE_REASONS
from queues.core.sources import STOPPED_UNTIL
from queues.models import InboxMessage, PerspectiveEvent
from queues.sql import CONSTANTS as QUEUE_CONSTANTS
from queues.sql import WORK_TABLES, name_constants, render_files

SQL_DIR = Path(__file__).parent
# In dependency order: PostgreSQL checks the body of a `LANGUAGE sql` function when it is created.
FILES = [
    "rules/letters.sql",
    "rules/lifecycle.sql",
    "rules/pauses.sql",
    "rules/progress.sql",
    "rules/warnings.sql",
    "arrival/fingerprints.sql",
    "rules/builds.sql",
    "groups/samples.sql",
    "groups/counts.sql",
    "groups/roll_up.sql",
    "rules/policies.sql",
    "rules/restrictions.sql",
    "rules/letter_runs.sql",
    "rules/stream_order.sql",
    "rules/decide.sql",
    "arrival/subjects.sql",
    "arrival/schedules.sql",
    "arrival/move.sql",
    "arrival/move_calls.sql",
    "arrival/hooks.sql",
    "arrival/broker.sql",
    "connectors/importing.sql",
    "connectors/receipts.sql",
    "connectors/remote.sql",
    "connectors/pollers.sql",
    "connectors/task_counts.sql",
    "recovery/emit.sql",
    "rules/rejections.sql",
    "recovery/recover.sql",
    "recovery/withdraw.sql",
    "letters/triage.sql",
    "arrival/events.sql",
    "letters/edits.sql",
    "letters/purge.sql",
    "letters/archive.sql",
    "letters/search.sql",
    "recovery/build_retries.sql",
    "recovery/schedule.sql",
    "recovery/runs.sql",
    "recovery/timeouts.sql",
    "groups/waits.sql",
    "groups/unfinished.sql",
]


def _render_values(values: Iterable[object]) -> str:
    """Return values as comma-separated SQL literals, such as `'a', 2`."""
    return ", ".join(Literal(value.value if isinstance(value, Enum) else value).as_string(None) for value in values)


def _render_rows(rows: Iterable[Iterable[object]]) -> str:
    """Return rows for an SQL `VALUES` list, such as `('a', 1), ('b', 2)`."""
    return ",\n           ".join(f"({_render_values(row)})" for row in rows)


def _define_column(name: str) -> str:
    """Return an SQL column definition for a field of `DeadLetter`, such as `cause text`."""
    return f"{name} integer" if isinstance(DeadLetter._meta.get_field(name), IntegerField) else f"{name} text"


_ITEM_TRANSITIONS = [f"{state} {row.to_state}" for row in rules.ITEM_TRANSITIONS for state in row.from_states]

CONSTANTS = {
    **QUEUE_CONSTANTS,
    **name_constants(RecoveryStatus, Disposition),
    "wait_key": WAIT_KEY_SQL,
    # `facts` lists a letter's facts as arguments for `jsonb_build_object`, and `fact_columns` as column definitions.
    "facts": ", ".join(f"'{name}', p_letter.{name}" for name in LetterFacts._fields),
    "fact_columns": ", ".join(map(_define_column, LetterFacts._fields)),
    "default_outage_minutes": str(rules.DEFAULT_OUTAGE_MINUTES),
    "erased": ERASED,
    "retired_versions": _render_values(RETIRED_VERSIONS),
    "stopped_until": _render_values([STOPPED_UNTIL]),
    "rule_position": str(RULE_POSITION),
    "remote_prefix": REMOTE_PREFIX,
    "worker_timeout": f"interval '{WORKER_TIMEOUT.total_seconds():g} seconds'",
    "lost_worker_reasons": _render_values(LOST_WORKER_REASONS),
    "expiry_reasons": _render_values(EXPIRY_REASONS),
    "max_hidden_length": str(MAX_HIDDEN_LENGTH),
    "transitions": _render_rows(
        (row.event, status, row.to_status) for row in rules.TRANSITIONS for status in row.from_statuses
    ),
    "status_names": f"ARRAY[{_render_values(RecoveryStatus.names)}]",
    "hold_reasons": f"ARRAY[{_render_values(HoldReason)}]",
    "hold_decisions": f"{_render_values([json.dumps(rules.HOLD_DECISIONS)])}::jsonb",
    "needs_build_refusals": _render_values(rules.NEEDS_BUILD_REFUSALS),
    "warning_rules": _render_rows(
        (code, rule.warning_class, rule.after_timeout, rule.with_receipts) for code, rule in rules.WARNING_RULES.items()
    ),
    "outcome_timeout": f"interval '{rules.OUTCOME_TIMEOUT.total_seconds():g} seconds'",
    "max_retry_delay": f"interval '{rules.MAX_RETRY_DELAY.days} days'",
    "max_handler_recoveries": str(rules.MAX_HANDLER_RECOVERIES),
    "max_delay_seconds": f"{rules.MAX_DELAY.total_seconds():g}",
    "max_wait": f"interval '{rules.MAX_WAIT.total_seconds():g} seconds'",
    "runs_once": _render_values([rules.RUNS_ONCE]),
    "outage_reasons": _render_values(OUTAGE_REASONS),
    "ordinary_causes": _render_values(rules.ORDINARY_CAUSES),
    "decision_kinds": f"{_render_values([json.dumps({each: each.kind for each in Decision})])}::jsonb",
    "item_transitions": f"ARRAY[{_render_values(_ITEM_TRANSITIONS)}]",
    "queue_position": QUEUE_POSITION_SQL,
    "scheduled_runs": SCHEDULED_RUNS_SQL,
}

_WORK_COLUMNS = [
    *("stream_id", "partition_number", "attempts", "instance_id", "lease_expiry", "scheduled_for", "processed_at"),
    *("priority", "position", "delays", "releases", "suspect", "cycle", "lease_token", "started_at", "max_attempts"),
    *("max_delays", "dead_letter_id", "recovery_item_id", "only_generation", "status", "failure_reason"),
]
_MESSAGE_COLUMNS = [*_WORK_COLUMNS, "scope", "is_event", "flags"]
SNAPSHOT_COLUMNS: Mapping[str, list[str]] = {
    "wh_inbox": [
        *(*_MESSAGE_COLUMNS, "handler_name", "received_at", "source_service_id", "source_commit_sequence"),
        "chain_emitted_at",
    ],
    "wh_outbox": [*_MESSAGE_COLUMNS, "envelope_type", "created_at", "published_at"],
    "wh_perspective_events": [*_WORK_COLUMNS, "event_id", "created_at", "claimed_at"],
}
"""The columns saved in `DeadLetter.source_row`. The id, type, payload and error have their own columns."""


def _build_snapshot_sql(columns: list[str]) -> str:
    """Return an SQL expression that copies these columns of the message row `g` into a JSON object."""
    # to_jsonb on a row is three times faster than jsonb_build_object.
    names = ", ".join(f"g.{name}" for name in columns)
    return f"(SELECT to_jsonb(k) FROM (SELECT {names}) k)"  # noqa: S608 - columns of this module


_MESSAGE_STATUS = InboxMessage._meta.get_field("status").db_default
_EVENT_STATUS = PerspectiveEvent._meta.get_field("status").db_default

# `_TABLE_PLACEHOLDERS` defines the placeholders that differ between the queue tables. The inbox and the outbox start
# from the values in `_MESSAGE_PLACEHOLDERS` and `_MESSAGE_BODY`.
#
# These placeholders turn a failed message into a letter. `g` is the message's row, and `b` a perspective's event.
# - `message_type`, `destination`, `perspective_name`, `envelope`, `metadata`, `envelope_raw`: the values of the
#   letter's columns with those names. `envelope_raw` is the message's original bytes.
# - `from_event`: the join that provides `b`. Empty for the inbox and the outbox.
# - `is_same_message`: whether the message `w` repeats that of the letter `l`, which has its ID. Headers may differ,
#   because each send has its own trace ID.
#
# These placeholders turn a letter back into a message. `l` is the letter, `r` is the row that is rebuilt from the
# snapshot, and `s` is the request to recover the letter.
# - `body`, `body_values`: the columns that hold the message's content, and their values.
# - `restore_raw`: the new message's `envelope_raw`. NULL for a perspective, whose bytes stay with the stored event.
# - `defaults`: column names and values, for the columns that the snapshot may lack.
_MESSAGE_PLACEHOLDERS = {
    "message_type": "g.message_type",
    "destination": "NULL::text",
    "perspective_name": "NULL::text",
    "envelope": "jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata)",
    "metadata": "g.metadata",
    "envelope_raw": "g.envelope_raw",
    "from_event": "",
    "restore_raw": "l.envelope_raw",
}
# The metadata of a recovered message. Its key `original_id` is the message's ID before the payload was edited, and is
# removed if the original payload has been restored.
_METADATA = """CASE
           WHEN s.original_id IS NOT DISTINCT FROM l.original_id OR jsonb_typeof(l.metadata) <> 'object' THEN l.metadata
           WHEN s.original_id IS NULL THEN l.metadata - 'original_id'
           ELSE l.metadata || jsonb_build_object('original_id', s.original_id) END"""
_IS_SAME_MESSAGE = """(l.message_type, l.stream_id, l.envelope -> 'event_data', l.envelope_raw)
                      IS NOT DISTINCT FROM (w.message_type, w.stream_id, w.event_data, w.envelope_raw)"""
_MESSAGE_BODY = {
    "body": "message_type, event_data, metadata",
    "body_values": f"l.message_type, coalesce(l.envelope -> 'event_data', 'null'::jsonb), {_METADATA}",
}

_TABLE_PLACEHOLDERS: Mapping[str, Mapping[str, str]] = {
    "wh_inbox": {
        **_MESSAGE_PLACEHOLDERS,
        **_MESSAGE_BODY,
        "is_same_message": _IS_SAME_MESSAGE,
        "defaults": f"'is_event', false, 'status', {_MESSAGE_STATUS}, 'handler_name', '', 'received_at', p_now",
    },
    "wh_outbox": {
        **_MESSAGE_PLACEHOLDERS,
        "destination": "g.destination",
        "is_same_message": f"{_IS_SAME_MESSAGE} AND l.destination IS NOT DISTINCT FROM w.destination",
        "defaults": f"'is_event', false, 'status', {_MESSAGE_STATUS}, 'created_at', p_now",
        "body": f"{_MESSAGE_BODY['body']}, destination",
        "body_values": f"{_MESSAGE_BODY['body_values']}, l.destination",
    },
    # The letter gets a copy of the stored event, for display and search.
    "wh_perspective_events": {
        "message_type": "coalesce(b.event_type, 'perspective_event')",
        "destination": "NULL::text",
        "perspective_name": "g.perspective_name",
        "envelope": "jsonb_build_object('event_id', g.event_id, 'perspective_name', g.perspective_name, "
        "'event_data', b.event_data, 'metadata', b.metadata)",
        "metadata": "coalesce(b.metadata, '{}'::jsonb)",
        "envelope_raw": "b.envelope_raw",
        "from_event": " LEFT JOIN LATERAL (SELECT * FROM wh_event_store b WHERE b.event_id = g.event_id LIMIT 1) b"
        " ON true",
        "defaults": f"'status', {_EVENT_STATUS}, 'created_at', p_now",
        "body": "perspective_name, event_id",
        "body_values": "l.perspective_name, coalesce(r.event_id, (l.envelope ->> 'event_id')::uuid)",
        "restore_raw": "NULL",
        "is_same_message": "true",  # No sender chooses the ID of a perspective's row.
    },
}

_RESET_COLUMNS = {
    *("stream_id", "attempts", "instance_id", "lease_expiry", "scheduled_for", "processed_at", "position", "delays"),
    *("releases", "suspect", "cycle", "lease_token", "started_at", "dead_letter_id", "recovery_item_id"),
    *("only_generation", "failure_reason", "event_id"),
}
"""Snapshot columns that recovery sets or resets instead of restoring."""


def _list_restored_columns(columns: list[str], prefix: str = "") -> str:
    """Return, as an SQL list, the columns that a recovery copies from the snapshot, each preceded by `prefix`."""
    return ", ".join(f"{prefix}{name}" for name in columns if name not in _RESET_COLUMNS)


SNAPSHOTS: Mapping[str, Mapping[str, str]] = {
    table: {
        **names,
        **_TABLE_PLACEHOLDERS[table],
        "snapshot": _build_snapshot_sql(SNAPSHOT_COLUMNS[table]),
        # The columns that a recovery copies unchanged from the snapshot, and their values.
        "restored": _list_restored_columns(SNAPSHOT_COLUMNS[table]),
        "restored_values": _list_restored_columns(SNAPSHOT_COLUMNS[table], "r."),
    }
    for table, names in WORK_TABLES.items()
}
"""The placeholders of each queue table: those of `WORK_TABLES`, and those for dead-lettering and recovery."""


def render_definitions() -> str:
    """Return the SQL of all `FILES` as one script, with every placeholder replaced."""
    return render_files([SQL_DIR / name for name in FILES], SNAPSHOTS, CONSTANTS)
