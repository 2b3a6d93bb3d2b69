"""A worker of a remote source, as the dashboard sees it."""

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
    defaults = {"type": "billing.charge", "id": "task-1", "destination": "default", "body": "{}", "error": "KeyError"}
    return {"record_id": uuid4().hex, "kind": "failure", **defaults, **fields}


def with_warnings(*warnings: LetterWarning) -> dict[str, Any]:
    """Return the fields of a failure that has these warnings."""
    return {"warnings": [warning.text for warning in warnings], "warning_codes": [warning.code for warning in warnings]}


def receipt(token: str, **fields: Any) -> dict[str, Any]:
    return {"record_id": uuid4().hex, "kind": "receipt", "token": token, **fields}


def retry(token: str, due_at: datetime, error: str = "OSError: busy") -> dict[str, Any]:
    return {"record_id": uuid4().hex, "kind": "retry", "token": token, "due_at": due_at.isoformat(), "error": error}


def acknowledgement(recovery: dict[str, Any], outcome: str = "published", **fields: Any) -> dict[str, Any]:
    ids = {name: recovery[name] for name in ("claim_id", "recovery_id")}
    return {"record_id": uuid4().hex, "kind": "acknowledgement", **ids, "outcome": outcome, **fields}


def pass_time(seconds: float, *in_contact: "RemoteWorker") -> None:
    """Move the times of workers and recoveries into the past. The given workers have kept making requests."""
    delta = timedelta(seconds=seconds)
    own(OutboxMessage).update(**{name: F(name) - delta for name in ("scheduled_for", "lease_expiry", "created_at")})
    SourceWorker.objects.update(connected_since=F("connected_since") - delta)
    silent = SourceWorker.objects.exclude(worker_id__in=[worker.id for worker in in_contact])
    silent.update(last_seen_at=F("last_seen_at") - delta)
    Poller.objects.update(polls_until=F("polls_until") - delta)


def check_workers(times: int = running.MISSED_CHECKS, *in_contact: Any, seconds: float = 61) -> None:
    """Look for lost tasks, each time after `seconds` in which only the workers with the given IDs have reported."""
    for _ in range(times):
        age_reports(seconds, *in_contact)
        running.find_lost_tasks()


def age_reports(seconds: float, *in_contact: Any) -> None:
    """Move the times of running tasks, checks and workers into the past, except for the workers with the given IDs."""
    delta = timedelta(seconds=seconds)
    TaskDelivery.objects.update(reported_at=F("reported_at") - delta, checked_at=F("checked_at") - delta)
    SourceWorker.objects.exclude(worker_id__in=in_contact).update(last_seen_at=F("last_seen_at") - delta)
    time_fields = ("heard_until", "checked_at", "reachable_since", "failing_since", "failed_at")
    for source, urls in Reception.objects.values_list("source", "urls"):
        aged_urls = {url: used_at - seconds for url, used_at in urls.items()}
        aged_times = {name: F(name) - delta for name in time_fields}
        Reception.objects.filter(source=source).update(urls=aged_urls, **aged_times)


class RemoteWorker:
    def __init__(self, source: str = "billing") -> None:
        self.source = source
        self.id = str(uuid4())
        remote_source, _ = RemoteSource.objects.get_or_create(name=source)
        self.token = issue_token(remote_source)
        self.client = Client(enforce_csrf_checks=True, headers={"Authorization": f"Bearer {self.token}"})

    def post(self, name: str, body: Any) -> Any:
        content = body if isinstance(body, str | bytes) else json.dumps(body)
        return self.client.post(reverse(f"deadletters_api:worker_{name}"), content, content_type="application/json")

    def send(self, *records: Any) -> list[str]:
        """Return the outcome of each record."""
        response = self.post("records", {"records": records})
        assert response.status_code == 200, response.content
        return [result["outcome"] for result in response.json()["results"]]

    def fail(self, **fields: Any) -> DeadLetter:
        record = failure(**fields)
        assert self.send(record) == ["stored"]
        return own(DeadLetter).get(source_table=self.source, origin__identity=record["id"])

    def claim(self, **fields: Any) -> list[dict[str, Any]]:
        """Return the recoveries, each with the id of the claim."""
        body = {"worker_id": self.id, "claim_id": str(uuid4()), "destinations": ["default"], **fields}
        response = self.post("claims", body)
        assert response.status_code == 200, response.content
        return [{**recovery, "claim_id": body["claim_id"]} for recovery in response.json()["recoveries"]]

    def beat(self, **fields: Any) -> dict[str, Any]:
        result: dict[str, Any] = self.post("heartbeats", {"worker_id": self.id, **fields}).json()
        assert result["source"] == self.source
        return result
