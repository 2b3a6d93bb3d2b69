"""Import the dead letters of Whizbang, a .NET messaging library that keeps its queues in PostgreSQL.

An import makes one *pass* through Whizbang's table `wh_dead_letters`, in batches ordered by ID. A recovery calls
Whizbang's SQL function `recover_dead_letter()`, which queues the message again.

Rows can commit in a different order from their timestamps and IDs, so neither shows which rows are new. The import uses
PostgreSQL's transaction IDs instead. Each pass notes the oldest transaction that is still running (the snapshot's
xmin), and the next pass reads the rows that were written by that transaction or a later one.

The cursor that is saved between imports has these keys:

- `xmin`: the transaction ID that the previous pass noted, or None to read every row.
- `next_xmin`: the transaction ID that the current pass noted. It becomes `xmin` when the pass ends.
- `after`: the last `dead_letter_id` that the current pass has read, so that an interrupted pass can continue.
"""

import json
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any
from uuid import UUID

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import dict_row
from psycopg.sql import Identifier

from deadletters.common.connections import get_database_options
from deadletters.common.failures.failure import Failure
from deadletters.connectors import Batch, Connector, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.base import Triage
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal
from queues.db import set_server_keepalives

BATCH_SIZE = 200
BATCH_BYTES = 8 * 1024 * 1024
FETCH_ROWS = 10
STATEMENT_TIMEOUT = "30s"

_HELD, _RECOVERED, _PERMANENTLY_FAILED = 2, 3, 4  # Whizbang's DeadLetterRecoveryStatus.
_HOLD_INDEFINITELY, _MARK_PERMANENTLY_FAILED = 2, 3  # Whizbang's DeadLetterDisposition.
_XID_RANGE = 2**31
"""How far apart two 32-bit transaction ids can be and still be compared."""

# The system column `xmin` is the transaction that last wrote a row. The comparison uses `age()`, because 32-bit
# transaction IDs wrap around. A smaller age means a later transaction. So a row is selected if it was written by the
# transaction in the parameter `xmin`, or by a later one.
_NEW_ROWS = """
  FROM wh_dead_letters
 WHERE recovered_at IS NULL AND dead_letter_id > %(after)s
   AND (%(xmin)s::text IS NULL OR age(xmin) <= age(xid(%(xmin)s::text::xid8)))
"""
# The body is the envelope's `event_data`, or the whole envelope if it has none. A failure time before 1970 or in the
# future becomes NULL.
_BATCH_SQL = f"""
SELECT dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
       coalesce(envelope -> 'event_data', envelope)::text AS body, metadata::text, failure_reason, error_text,
       attempts_when_dlq, recovery_status, generation, operator_disposition, operator_notes, operator_actor,
       CASE WHEN dead_lettered_at BETWEEN 'epoch' AND now() THEN dead_lettered_at END AS failed_at
{_NEW_ROWS}
 ORDER BY dead_letter_id LIMIT {BATCH_SIZE}
"""


class WhizbangConnector(Connector):
    """Imports the table `wh_dead_letters` from Whizbang's database. Importing changes nothing in that database.

    Args:
        url: The database, as a PostgreSQL URL or connection string.
        schema: The schema that holds Whizbang's tables and functions.
        release_held: Also recover letters that Whizbang has held or marked as permanently failed.
    """

    label = "Whizbang"
    supports_edits = False
    carries_tokens = False

    def __init__(self, name: str, *, url: str, schema: str = "public", release_held: bool = False) -> None:
        super().__init__(name)
        try:
            conninfo_to_dict(url)
        except psycopg.ProgrammingError:
            raise ValueError("url must be a PostgreSQL URL or connection string.") from None
        if not isinstance(schema, str) or not isinstance(release_held, bool):
            raise ValueError("schema must be a string, and release_held must be true or false.")  # noqa: TRY004
        self.url = url
        self.schema = schema
        self.release_held = release_held

    def count_pending(self, cursor: Any) -> int:
        with self._describe_errors(), self._connect() as connection:
            params = self._start_pass(connection, cursor)
            return int(connection.execute(f"SELECT count(*) {_NEW_ROWS}", params).fetchall()[0]["count"])

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:
        with self._describe_errors(), self._connect() as connection:
            position = self._start_pass(connection, cursor)
            while True:
                self._prepare_transaction(connection)
                rows = _read_batch(connection, position)
                connection.rollback()
                if not rows:
                    break
                position = {**position, "after": str(rows[-1]["dead_letter_id"])}
                yield Batch(messages=[self._convert(row) for row in rows], cursor=position)
        yield Batch(cursor={"xmin": position["next_xmin"]})  # The pass is complete.

    def _start_pass(self, connection: psycopg.Connection[Any], cursor: Any) -> dict[str, Any]:
        """Return the position from which to read Whizbang's dead-letter table. The module docstring lists its keys.

        If `cursor` was saved partway through the table, reading continues there. Otherwise a new pass starts.

        Raises:
            ConnectorError: The schema belongs to Deadletters, which also has a table called `wh_dead_letters`.
        """
        self._prepare_transaction(connection)
        (row,) = connection.execute(
            "SELECT pg_snapshot_xmin(pg_current_snapshot())::text::bigint AS xmin,"
            "       to_regclass('deadletters_occurrences') IS NOT NULL AS is_ours"
        )
        if row["is_ours"]:
            raise ConnectorError(f'The schema "{self.schema}" belongs to Deadletters, not to Whizbang.')
        position = {"xmin": None, "after": str(UUID(int=0)), "next_xmin": row["xmin"], **(cursor or {})}
        # After a restore or a very long pause, the saved transaction IDs cannot be compared with current ones. Start
        # again without a cursor, which is safe because rows that were already imported are ignored.
        saved_xids = (position["xmin"], position["next_xmin"])
        if any(xid and not 0 <= row["xmin"] - xid < _XID_RANGE for xid in saved_xids):
            return self._start_pass(connection, None)
        return position

    def _convert(self, row: Mapping[str, Any]) -> ImportedMessage:
        metadata: Any = row["metadata"]
        with suppress(ValueError, RecursionError):
            metadata = json.loads(metadata)
        # Whizbang recovers a message that failed at a broker into the table `wh_inbox`, so a second failure would name
        # that table. Use "wh_inbox" for the first failure too, so that both failures have the same identity.
        table = "wh_inbox" if row["source_table"] == "broker" else row["source_table"]
        properties = ("dead_letter_id", "source_table", "source_id", "stream_id", "destination", "perspective_name")
        is_held = row["recovery_status"] in (_HELD, _PERMANENTLY_FAILED)
        is_held |= row["operator_disposition"] in (_HOLD_INDEFINITELY, _MARK_PERMANENTLY_FAILED)
        return ImportedMessage(
            body=row["body"].encode(),
            type=row["message_type"],
            destination=table,
            identity=f"{table}/{row['source_id']}",
            failure_id=str(row["dead_letter_id"]),  # Whizbang inserts a new row for each failure.
            headers=metadata if isinstance(metadata, dict) else {"metadata": metadata},
            properties={name: str(row[name]) for name in properties if row[name] is not None},
            failure=None if row["error_text"] is None else Failure.from_stored(row["error_text"], None),
            reason=row["failure_reason"],
            failed_at=row["failed_at"],
            attempts=row["attempts_when_dlq"],
            build=row["generation"],
            # An all-zero UUID also means that the message has no stream.
            stream=str(row["stream_id"]) if row["stream_id"] and row["stream_id"].int else None,
            imported_from=f"{self.schema}.wh_dead_letters",
            # Carry over the hold and the operator's note from Whizbang.
            triage=Triage(is_held, note=row["operator_notes"] or "", actor=row["operator_actor"] or ""),
        )

    def redeliver(self, message: Redelivery) -> None:
        letter_id = message.properties.get("dead_letter_id")
        try:
            connection = self._connect()
        except psycopg.OperationalError as error:
            raise NotReady(f"Whizbang's database cannot be reached: {error}") from error
        try:
            with connection:
                self._prepare_transaction(connection)
                row = connection.execute(
                    "SELECT recovery_status FROM wh_dead_letters WHERE dead_letter_id = %s::uuid FOR UPDATE",
                    [letter_id],
                ).fetchone()
                if row is None:
                    raise Terminal("The letter is no longer in Whizbang's database.")
                if row["recovery_status"] == _RECOVERED:
                    return  # An earlier attempt, or Whizbang itself, has already queued the message.
                if row["recovery_status"] in (_HELD, _PERMANENTLY_FAILED):
                    if not self.release_held:
                        raise Terminal("Whizbang holds the letter. Release it there, or set the release_held option.")
                    # Release the letter. Scheduling an attempt resets its `recovery_status`.
                    connection.execute("SELECT schedule_next_dead_letter_attempt(%s::uuid, now())", [letter_id])
                (result,) = connection.execute("SELECT recover_dead_letter(%s::uuid) AS is_queued", [letter_id])
                if not result["is_queued"]:
                    raise Terminal("Whizbang's recover_dead_letter() refused the letter.")
        except psycopg.OperationalError as error:
            raise PublishUnconfirmed(f"Whizbang's database did not confirm the recovery: {error}") from error
        except psycopg.Error as error:
            raise Terminal(f"Whizbang's database refused the recovery: {error}") from error

    def _connect(self) -> psycopg.Connection[Any]:
        options: dict[str, Any] = conninfo_to_dict(self.url)
        options = get_database_options(options.get("host", "")) | options
        connection = psycopg.connect(**options, row_factory=dict_row, prepare_threshold=None)
        set_server_keepalives(connection, options)
        return connection

    def _prepare_transaction(self, connection: psycopg.Connection[Any]) -> None:
        """Set the schema and statement timeout for the current transaction only, which also works behind PgBouncer."""
        connection.execute(
            "SELECT set_config('search_path', %s, true), set_config('statement_timeout', %s, true)",
            [Identifier(self.schema).as_string(connection), STATEMENT_TIMEOUT],
        )

    @contextmanager
    def _describe_errors(self) -> Iterator[None]:
        try:
            yield
        except psycopg.errors.UndefinedTable as error:
            message = f'There is no table wh_dead_letters in the schema "{self.schema}". Check the url and schema.'
            raise ConnectorError(message) from error
        except psycopg.Error as error:
            raise ConnectorError(f"Whizbang's database cannot be read: {error}") from error


def _read_batch(connection: psycopg.Connection[Any], position: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return up to `BATCH_SIZE` rows after `position`, stopping once their text has reached `BATCH_BYTES`.

    A server-side cursor fetches a few rows at a time, so that the rest of an oversized batch is not transferred.
    """
    rows: list[dict[str, Any]] = []
    size = 0
    with connection.cursor("dead_letters") as cursor:
        cursor.itersize = FETCH_ROWS
        for row in cursor.execute(_BATCH_SQL, position):
            rows.append(row)
            size += sum(len(value.encode()) for value in row.values() if isinstance(value, str))
            if size >= BATCH_BYTES:
                break
    return rows
