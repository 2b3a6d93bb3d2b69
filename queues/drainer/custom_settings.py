"""Keep the custom PostgreSQL settings that `connection_created` receivers set, such as `app.tenant` for row security.

The reset after each message clears them, and PostgreSQL has no list of them. So any dotted name in a receiver's SQL, or
in a function that this SQL calls, counts as a candidate. The candidates that turn out to be settings are read, and
become SET statements. A receiver's own statement is never repeated, because it may have other effects.
"""

import re
from collections.abc import Iterable
from typing import Any, Self

import psycopg
from psycopg import sql
from psycopg.abc import Params, Query
from psycopg.pq import TransactionStatus

_SIMPLE_START = re.compile(r"\s*+(?:SET|SELECT|CALL)\b", re.IGNORECASE)
_SESSION_CONTROL = re.compile(r"\b(?:BEGIN|START|COMMIT|ROLLBACK|RESET|DISCARD)\b", re.IGNORECASE)

# `pg_settings` omits the names that have the flag NO_SHOW_ALL. The session's reset already restores the others.
_BUILD_SET_SQL = sql.SQL(r"""
SELECT string_agg(DISTINCT format('SET %I = %L', name, current_setting(name)), '; ')
  FROM (SELECT {text} UNION ALL SELECT prosrc FROM pg_proc WHERE proname = ANY ({words}::name[])) sources (source),
       regexp_matches(lower(replace(source, '"', '')), '[\w$]+(?:\.[\w$]+)+', 'g') AS candidate,
       unnest(candidate) AS name
 WHERE 'NO_SHOW_ALL' = ANY (pg_settings_get_flags(name))
""")


def _build_query(session: psycopg.Connection[Any], text: str) -> str:
    words = sorted(set(re.findall(r"\w+", f"{text} {text.lower()}")))
    return _BUILD_SET_SQL.format(text=text, words=words).as_string(session)


def _fetch_statements(cursor: psycopg.Cursor[Any]) -> str:
    """Return the result of `_BUILD_SET_SQL`, whatever the cursor's row factory."""
    value = cursor.pgresult.get_value(0, 0) if cursor.pgresult else None
    return (value or b"").decode(cursor.connection.info.encoding)


def read_settings(session: psycopg.Connection[Any], text: str) -> str:
    """Return SET statements for the current values of the custom settings that the SQL in `text` may have set."""
    return _fetch_statements(session.execute(_build_query(session, text).encode())) if text else ""


class SettingsRecorder:
    """Notes the custom settings that are set on a connection, from the recorder's creation until `stop`.

    PgBouncer can give each round trip to another server connection, so the values of a simple statement are read in its
    own round trip. Any other statement could undo them, so all values are then read once more at the end.
    """

    def __init__(self, session: psycopg.Connection[Any]) -> None:
        self.session = session
        self.statements: list[str] = []
        self.set_statements: list[str] = []
        self.is_stopped = False
        self.original_factory = session.cursor_factory
        recorder = self

        class RecordingCursor(session.cursor_factory):  # type: ignore[name-defined, misc]
            def execute(self, query: Query, params: Params | None = None, **options: Any) -> Self:
                text = recorder.note(query, params)
                if not recorder.is_simple(text) or options.get("binary"):
                    super().execute(query, params, **options)
                    return self
                # The COMMIT ends the statement's implicit transaction, and with it any SET LOCAL.
                super().execute(f"{text}\n; BEGIN; COMMIT; {_build_query(session, text)}", prepare=False)
                recorder.set_statements.append(_fetch_statements(self.set_result(-1)))
                self.set_result(0)
                return self

            def executemany(self, query: Query, params_seq: Iterable[Params], **options: Any) -> None:
                params_seq = list(params_seq)
                for params in params_seq:
                    recorder.note(query, params)
                super().executemany(query, params_seq, **options)

        session.cursor_factory = self.factory = RecordingCursor

    def note(self, query: Query, params: Params | None) -> str:
        """Record a statement, and return its text. After `stop`, return ""."""
        if self.is_stopped:  # A receiver has kept a cursor, or subclassed the factory.
            return ""
        self.statements.append(psycopg.ClientCursor(self.session).mogrify(query, params))
        return self.statements[-1]

    def is_simple(self, text: str) -> bool:
        """Return True if a statement has a transaction of its own, which another statement may follow."""
        is_idle = self.session.autocommit and self.session.info.transaction_status == TransactionStatus.IDLE
        return is_idle and bool(_SIMPLE_START.match(text)) and not _SESSION_CONTROL.search(text)

    def stop(self) -> str:
        """Stop recording, and return the SQL that sets the noted values again, or "" if there are none."""
        self.is_stopped = True
        if self.session.cursor_factory is self.factory:
            self.session.cursor_factory = self.original_factory
        if len(self.set_statements) < len(self.statements):
            return read_settings(self.session, "; ".join(self.statements))
        return "; ".join(filter(None, self.set_statements))
