"""Count each policy's recent recoveries and open letters, for display in the list of policies.

Both queries read a limited number of rows, so large counts are lower bounds.
"""

from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta

from deadletters.models import RecoveryOutcome, RecoveryStatus
from queues.db import fetch_all

DAYS = 7
MAX_SENDS = 1_000
"""The maximum number of recoveries that are counted for each policy."""
MAX_LETTERS = 2_000
"""Only this many of the newest open letters are counted, for all policies together."""

# Counts the recent recoveries of each policy by outcome. The parameters are the period and `MAX_SENDS`.
_SENDS_SQL = """
SELECT p.id, o.outcome, count(*) AS sends
  FROM deadletters_recovery_policies p
 CROSS JOIN LATERAL (
       SELECT outcome FROM deadletters_occurrences
        WHERE recovery_policy_id = p.id AND recovery_sent_at > clock_timestamp() - %s
          AND outcome IS DISTINCT FROM 'withdrawn'
        ORDER BY recovery_sent_at DESC LIMIT %s) o
 GROUP BY 1, 2
"""

# Finds the first matching policy for each of the newest open letters, and counts the letters of each policy.
_LETTERS_SQL = """
SELECT p.policy_id, count(*) AS letters
  FROM (SELECT dead_letter_id FROM wh_dead_letters WHERE recovery_status = %s
         ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %s) newest
 CROSS JOIN LATERAL (
       SELECT p.policy_id FROM wh_dead_letters l, deadletters_evaluate_policy(deadletters_get_facts(l)) p
        WHERE l.dead_letter_id = newest.dead_letter_id LIMIT 1) p
 GROUP BY 1
"""


@dataclass(kw_only=True)
class Activity:
    """The recent recoveries and the open letters of one policy.

    Attributes:
        outcomes: The number of recoveries sent in the last `DAYS` days, by `RecoveryOutcome`. The key is None for
            recoveries that have no outcome yet. Cancelled recoveries are not counted.
        open_letters: The number of open letters to which the policy applies.
        has_more_letters: The count stopped at `MAX_LETTERS`, so `open_letters` may be too low.
    """

    outcomes: Counter[str | None] = field(default_factory=Counter)
    open_letters: int = 0
    has_more_letters: bool = False

    @property
    def sends(self) -> int:
        return self.outcomes.total()

    @property
    def has_more_sends(self) -> bool:
        return self.sends >= MAX_SENDS

    @property
    def recovered(self) -> int:
        return self.outcomes[RecoveryOutcome.RECOVERED]

    @property
    def failed(self) -> int:
        return self.outcomes[RecoveryOutcome.FAILED_AGAIN] + self.outcomes[RecoveryOutcome.FAILED_DIFFERENTLY]


def get_activity(policy_ids: list[int]) -> dict[int, Activity]:
    """Return the `Activity` of each of these policies, by policy ID."""
    rows = fetch_all(_LETTERS_SQL, [int(RecoveryStatus.PENDING), MAX_LETTERS])
    open_letters = {row.policy_id: row.letters for row in rows}
    has_more = sum(open_letters.values()) >= MAX_LETTERS
    activity = {pk: Activity(open_letters=open_letters.get(pk, 0), has_more_letters=has_more) for pk in policy_ids}
    for row in fetch_all(_SENDS_SQL, [timedelta(days=DAYS), MAX_SENDS]):
        if row.id in activity:
            activity[row.id].outcomes[row.outcome] = row.sends
    return activity
