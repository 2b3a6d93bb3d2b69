"""Give the letters of versions up to 0.2.0 the reason for their hold, and move their refusals to their tokens.

A migration does so for the database, and an archive's letters are converted when they are restored. No letter becomes
sendable: an old refusal needs a person whatever its code, and so does a hold that the history does not explain.
The statements run before `migrate` installs this version's SQL functions, so they call none.
"""

from collections.abc import Sequence
from uuid import UUID

from django.db.backends.base.base import BaseDatabaseWrapper

from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN
from deadletters.models import Disposition

BATCH_SIZE = 5_000

_NEXT_BATCH_SQL = f"""
SELECT dead_letter_id FROM wh_dead_letters
 WHERE (%(after)s::uuid IS NULL OR dead_letter_id > %(after)s)
   AND (recovery_status = {HELD} OR origin ? 'refusal')
 ORDER BY 1 LIMIT {BATCH_SIZE}
"""  # noqa: S608 - built from constants

# A consumer's refusal used to count as the failure of its token.
_MOVE_REFUSALS_SQL = """
UPDATE deadletters_recovery_tokens t
   SET refusal_code = l.origin #>> '{refusal, code}', refusal_text = l.origin #>> '{refusal, text}',
       refused_at = t.failed_at
  FROM wh_dead_letters l
 WHERE l.dead_letter_id = ANY (%(ids)s) AND t.dead_letter_id = ANY (%(ids)s)
   AND t.dead_letter_id = l.dead_letter_id AND t.cycle = l.cycle AND l.origin ? 'refusal'
"""

_IS_EXHAUSTED_SQL = """
EXISTS (SELECT FROM deadletters_recovery_policies p
         WHERE p.is_automatic AND p.max_recoveries <= l.recovery_attempts AND p.cause = l.cause
           AND p.source IN ('', l.source_table) AND coalesce(p.failure_reason, l.failure_reason) = l.failure_reason)
OR EXISTS (SELECT FROM deadletters_recovery_items i
            WHERE i.dead_letter_id = l.dead_letter_id AND (i.reason = 'held_after_wait' OR i.is_probe) OFFSET 0)
"""

_EXPLAIN_HOLDS_SQL = f"""
UPDATE wh_dead_letters l
   SET recovery_status = {HELD}, next_recovery_at = NULL, hold_reason = CASE
       WHEN l.origin ? 'refusal' THEN 'refused'
       WHEN l.source_reason = 'recovery_logged_error' THEN 'inspect'
       ELSE coalesce(
            (SELECT CASE o.outcome WHEN 'timed_out' THEN 'no_outcome' ELSE 'inspect' END FROM deadletters_occurrences o
              WHERE o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count
                AND o.recovery_sent_at IS NOT NULL AND (l.decided_at > o.recovery_ended_at) IS NOT TRUE),
            CASE WHEN l.operator_disposition = {Disposition.HOLD_INDEFINITELY} THEN NULL
                 WHEN {_IS_EXHAUSTED_SQL} THEN 'exhausted' ELSE 'inspect' END) END
 WHERE l.dead_letter_id = ANY (%(ids)s) AND l.last_event IS NULL AND l.hold_reason IS NULL
   AND (l.recovery_status = {HELD} OR l.recovery_status = {OPEN} AND l.origin ? 'refusal')
"""  # noqa: S608 - built from constants

_FORGET_REFUSALS_SQL = f"""
UPDATE wh_dead_letters
   SET origin = origin - 'refusal',
       hold_reason = CASE recovery_status WHEN {GIVEN_UP} THEN 'refused' ELSE hold_reason END
 WHERE dead_letter_id = ANY (%(ids)s) AND origin ? 'refusal'
"""  # noqa: S608 - built from constants


def convert_letters(connection: BaseDatabaseWrapper, letter_ids: Sequence[UUID]) -> None:
    """Convert some letters. Those of a later version do not change."""
    with connection.cursor() as cursor:
        for statement in (_MOVE_REFUSALS_SQL, _EXPLAIN_HOLDS_SQL, _FORGET_REFUSALS_SQL):
            cursor.execute(statement, {"ids": list(letter_ids)})


def convert_all_letters(connection: BaseDatabaseWrapper) -> None:
    """Convert every letter, `BATCH_SIZE` at a time."""
    after = None
    with connection.cursor() as cursor:
        while True:
            cursor.execute(_NEXT_BATCH_SQL, {"after": after})
            if not (letter_ids := [letter_id for (letter_id,) in cursor.fetchall()]):
                return
            convert_letters(connection, letter_ids)
            after = letter_ids[-1]
