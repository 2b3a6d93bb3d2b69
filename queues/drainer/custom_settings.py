"""Keep the custom PostgreSQL settings that `connection_created` receivers set, such as `app.tenant` for row security.

The reset after each message clears them, and PostgreSQL has no list of them. So any dotted name in a receiver's SQL, or
in a function that this SQL calls, counts as a candidate. The candidates that turn out to be settings are read, and
become SET statements. A receiver's own statement is never repeated, because it may have other effects.
"""

import re
from dataclasses import dataclass, field
from typing import Any, Self

import psycopg
from psycopg import sql
from psycopg.abc import Params, Query
from psycopg.pq import TransactionStatus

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


def read_settings(session: psycopg.Connection[Any], text: str) -> str:
    """Return SET statements for the current values of the custom settings that the SQL in `text` may have set."""
    if not text:
        return ""
    (statements,) = session.execute(_build_query(session, text).encode()).fetchone() or (None,)
    return statements or ""


@dataclass
class SettingsRecorder:
    """Notes the custom settings that are set on a connection, from the recorder's creation until `stop`."""

    session: psycopg.Connection[Any]
    set_statements: list[str] = field(default_factory=list)
    unread_sql: list[str] = field(default_factory=list)
    """The statements that have run in a receiver's own transaction, which may yet discard their values."""

    def __post_init__(self) -> None:
        recorder = self
        self.cursor_factory = self.session.cursor_factory

        class RecordingCursor(self.cursor_factory):  # type: ignore[name-defined, misc]
            def execute(self, query: Query, params: Params | None = None, **options: Any) -> Self:
                text = psycopg.ClientCursor(self.connection).mogrify(query, params)
                if self.connection.info.transaction_status != TransactionStatus.IDLE or not self.connection.autocommit:
                    recorder.unread_sql.append(text)
                    super().execute(query, params, **options)
                    return self
                # Read in the same round trip, because PgBouncer can give the next one to another server connection.
                # The COMMIT ends the statement's implicit transaction, and with it any SET LOCAL.
                super().execute(f"{text}\n; BEGIN; COMMIT; {_build_query(self.connection, text)}", prepare=False)
                recorder.set_statements.append(self.set_result(-1).fetchone()[0])
                self.set_result(0)
                return self

        self.session.cursor_factory = RecordingCursor

    def stop(self) -> str:
        """Stop recording, and return the SQL that sets the noted values again, or "" if there are none."""
        self.session.cursor_factory = self.cursor_factory
        self.set_statements.append(read_settings(self.session, "; ".join(self.unread_sql)))
        return "; ".join(filter(None, self.set_statements))
