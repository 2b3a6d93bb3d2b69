"""A remote worker that runs the recoveries of automation."""

import json
from datetime import timedelta
from typing import Any

from django.utils import timezone

from deadletters.lifecycle.policies.apply import enqueue_policy_update, process_updates
from deadletters.lifecycle.policies.decisions import LetterDecision, decide
from deadletters.lifecycle.policies.queries import PolicyScope
from deadletters.models import DeadLetter, RecoveryPolicy
from tests.support.budgets import AMPLE_SECONDS
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt
from tests.support.unrelated import own
from tests.support.waiting import create_policy, run_schedule, settle

RAISED = {"source_reason": "task_raised"}
LOGGED = {"source_reason": "error_logged", "warnings": ["It logged an error."], "warning_codes": ["may_have_run"]}
DIED = {"source_reason": "worker_died", "error": "The worker died."}


class ShopWorker(RemoteWorker):
    """A worker of the source "shop". An `ending` is the fields of a failure, or None for a success."""

    def __init__(self) -> None:
        super().__init__("shop")

    def fail_task(self, task_id: str = "a", ending: dict[str, Any] = RAISED, **fields: Any) -> DeadLetter:
        return self.fail(**_build_task_fields(task_id) | ending | fields)

    def report(self, recoveries: list[dict[str, Any]], ending: dict[str, Any] | None = None) -> None:
        for recovery in recoveries:
            token = recovery["token"]
            if ending:
                outcome = failure(token=token, **_build_task_fields(recovery["id"]) | ending)
            else:
                outcome = receipt(token)
            assert self.send(acknowledgement(recovery), outcome) == ["stored", "stored"]
        settle()

    def work(self, ending: dict[str, Any] | None = None, *, after: timedelta = timedelta()) -> list[str]:
        """Let some time pass, then run the schedule and its recoveries. Return their task IDs."""
        task_ids = []
        run_schedule(after)
        while recoveries := self.claim():
            self.report(recoveries, ending)
            task_ids += [recovery["id"] for recovery in recoveries]
        return task_ids


def _build_task_fields(task_id: str) -> dict[str, Any]:
    return {"type": "mail.send", "id": task_id, "body": json.dumps(task_id), "failed_at": timezone.now().isoformat()}


def add_policy(**fields: Any) -> RecoveryPolicy:
    """Add a policy without a delay for the shop's `mail.send`, and apply it to the existing letters."""
    policy = create_policy(**{"source": "shop", "message_type": "mail.send", "first_delay_seconds": 0} | fields)
    enqueue_policy_update(PolicyScope.of(policy))
    process_updates(seconds=AMPLE_SECONDS)
    return policy


def get_decision(letter: DeadLetter | None = None) -> LetterDecision:
    """Return the decision for a letter, by default for the only one."""
    letter_id = (letter or own(DeadLetter).get()).pk
    return decide([letter_id], now=timezone.now())[letter_id]
