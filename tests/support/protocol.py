"""Simulate a worker of a remote source, which talks to the dashboard over HTTP (see `docs/reference/protocol.md`).

`RemoteWorker` makes the requests. `failure`, `receipt`, `retry` and `acknowledgement` build the records that it sends.
The other helpers simulate the passing of time by moving stored timestamps into the past.
"""

import json
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from django.db.models import F
from django.test import Client
from django.urls import reverse

from deadletters.common.failures.warnings import LetterWarning
from deadletters.connectors.celery import running
from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import DeadLetter, Poller, Reception, RemoteSource, SourceWorker, TaskDelivery
from queues.models import OutboxMessage
from tests.support.unrelated import own


def failure(**fields: Any) -> dict[str, Any]:
    """Return a record that reports a failed task. `fields` override the defaults."""
    defaults = {"type": "billing.charge", "id": "task-1", "destination": "default", "body": "{}", "error": "KeyError"}
    return {"record_id": uuid4().hex, "kind": "failure", **defaults, **fields}


def with_warnings(*warnings: LetterWarning) -> dict[str, Any]:
    """Return the keyword arguments for `failure` that attach `warnings` to the record."""
    return {"warnings": [warning.text for warning in warnings], "warning_codes": [warning.code for warning in warnings]}


def receipt(token: str, **fields: Any) -> dict[str, Any]:
    """Return a record that reports that the recovery identified by `token` has succeeded."""
    return {"record_id": uuid4().hex, "kind": "receipt", "token": token, **fields}


def retry(token: str, due_at: datetime, error: str = "OSError: busy") -> dict[str, Any]:
    """Return a record that reports that a recovered task has failed, and that the worker retries it at `due_at`."""
    return {"record_id": uuid4().hex, "kind": "retry", "token": token, "due_at": due_at.isoformat(), "error": error}


def acknowledgement(recovery: dict[str, Any], outcome: str = "published", **fields: Any) -> dict[str, Any]:
    """Return a record that reports whether the worker has published a recovery from `RemoteWorker.claim`."""
    ids = {name: recovery[name] for name in ("claim_id", "recovery_id")}
    return {"record_id": uuid4().hex, "kind": "acknowledgement", **ids, "outcome": outcome, **fields}


def pass_time(seconds: float, *in_contact: RemoteWorker) -> None:
    """Simulate that `seconds` have passed for remote workers and for the recoveries that wait in the outbox.

    The workers in `in_contact` count as having made requests all along. All other workers have been silent.
    """
    delta = timedelta(seconds=seconds)
    own(OutboxMessage).update(**{name: F(name) - delta for name in ("scheduled_for", "lease_expiry", "created_at")})
    SourceWorker.objects.update(connected_since=F("connected_since") - delta)
    silent = SourceWorker.objects.exclude(worker_id__in=[worker.id for worker in in_contact])
    silent.update(last_seen_at=F("last_seen_at") - delta)
    Poller.objects.update(polls_until=F("polls_until") - delta)


def check_workers(times: int = running.MISSED_CHECKS, *in_contact: Any, seconds: float = 61) -> None:
    """Run the periodic check for crashed workers `times` times, and let `seconds` pass before each check.

    `in_contact` has the IDs of the workers that keep reporting. The default `times` is the number of checks that a
    worker must miss to count as crashed.
    """
    for _ in range(times):
        age_reports(seconds, *in_contact)
        running.find_lost_tasks()


def age_reports(seconds: float, *in_contact: Any) -> None:
    """Simulate that `seconds` have passed, by moving back the timestamps that the check for crashed workers reads.

    `in_contact` has the IDs of the workers that keep reporting. Their `last_seen_at` does not change.
    """
    delta = timedelta(seconds=seconds)
    TaskDelivery.objects.update(reported_at=F("reported_at") - delta, checked_at=F("checked_at") - delta)
    SourceWorker.objects.exclude(worker_id__in=in_contact).update(last_seen_at=F("last_seen_at") - delta)
    time_fields = ("heard_until", "checked_at", "reachable_since", "failing_since", "failed_at")
    for source, urls in Reception.objects.values_list("source", "urls"):
        aged_urls = {url: used_at - seconds for url, used_at in urls.items()}
        aged_times = {name: F(name) - delta for name in time_fields}
        Reception.objects.filter(source=source).update(urls=aged_urls, **aged_times)


class RemoteWorker:
    """A simulated worker that calls the worker API with Django's test client. Its source is created if necessary."""

    def __init__(self, source: str = "billing") -> None:
        self.source = source
        self.id = str(uuid4())
        remote_source, _ = RemoteSource.objects.get_or_create(name=source)
        self.token = issue_token(remote_source)
        self.client = Client(enforce_csrf_checks=True, headers={"Authorization": f"Bearer {self.token}"})

    def post(self, name: str, body: Any) -> Any:
        """Post `body` to the worker endpoint `name`, such as "claims". Strings and bytes are sent unchanged."""
        content = body if isinstance(body, str | bytes) else json.dumps(body)
        return self.client.post(reverse(f"deadletters_api:worker_{name}"), content, content_type="application/json")

    def send(self, *records: Any) -> list[str]:
        """Send `records` to the dashboard, and return its outcome for each, such as "stored"."""
        response = self.post("records", {"records": records})
        assert response.status_code == 200, response.content
        return [result["outcome"] for result in response.json()["results"]]

    def fail(self, **fields: Any) -> DeadLetter:
        """Report a failed task, and return its letter."""
        record = failure(**fields)
        assert self.send(record) == ["stored"]
        return own(DeadLetter).get(source_table=self.source, origin__identity=record["id"])

    def claim(self, **fields: Any) -> list[dict[str, Any]]:
        """Claim the recoveries that wait for this worker, and return them with the `claim_id` added to each."""
        body = {"worker_id": self.id, "claim_id": str(uuid4()), "destinations": ["default"], **fields}
        response = self.post("claims", body)
        assert response.status_code == 200, response.content
        return [{**recovery, "claim_id": body["claim_id"]} for recovery in response.json()["recoveries"]]

    def beat(self, **fields: Any) -> dict[str, Any]:
        """Send a heartbeat, and return the dashboard's JSON response."""
        result: dict[str, Any] = self.post("heartbeats", {"worker_id": self.id, **fields}).json()
        assert result["source"] == self.source
        return result
