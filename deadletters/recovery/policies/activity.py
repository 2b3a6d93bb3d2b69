"""What each policy has done lately. Both queries read a bounded number of rows."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta

from deadletters.models import RecoveryOutcome, RecoveryStatus
from queues.db import fetch_all

DAYS = 7
MAX_SENDS = 1_000
"""The sends that are counted for each policy."""
MAX_LETTERS = 2_000
"""The newest open letters whose policy is looked up."""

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
    """The sends of one policy in the last `DAYS` days by outcome, and the open letters for which it decides."""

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
    rows = fetch_all(_LETTERS_SQL, [int(RecoveryStatus.PENDING), MAX_LETTERS])
    open_letters = {row.policy_id: row.letters for row in rows}
    has_more = sum(open_letters.values()) >= MAX_LETTERS
    activity = {pk: Activity(open_letters=open_letters.get(pk, 0), has_more_letters=has_more) for pk in policy_ids}
    for row in fetch_all(_SENDS_SQL, [timedelta(days=DAYS), MAX_SENDS]):
        if row.id in activity:
            activity[row.id].outcomes[row.outcome] = row.sends
    return activity
