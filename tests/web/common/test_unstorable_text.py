"""Form input that contains NUL, which PostgreSQL cannot store."""

import pytest
from django.urls import reverse

from deadletters.models import FailureGroup, OperatorAction, RecoveryRun, RunState
from tests.support.factories import NOON, create_letter, create_run
from tests.support.grouping import create_group, submit_action

pytestmark = pytest.mark.django_db

TEXT_WITH_NUL = "back\x00up"


@pytest.fixture(autouse=True)
def _no_broker(monkeypatch):
    monkeypatch.setattr("queues.workers.wakeups.send", lambda _: None)


def get_audit_reason(action):
    return OperatorAction.objects.get(action=action).reason


def is_sanitized(reason):
    """Return True if the text was stored without its NUL."""
    return reason.startswith("back") and reason.endswith("up") and "\x00" not in reason


def test_nul_in_run_creation_reason(page):
    letter = create_letter()

    response = page.post("/runs/prepare", {"scope": "selected", "letter": [str(letter.pk)], "reason": TEXT_WITH_NUL})
    assert response.status_code == 302
    assert is_sanitized(RecoveryRun.objects.get().reason)
    assert is_sanitized(get_audit_reason("run_prepare"))
    assert page.get(response.headers["Location"]).status_code == 200


def test_nul_in_run_start_reason(page):
    run = create_run([create_letter()])

    response = page.post(reverse("deadletters:run_start", args=[run.pk]), {"reason": TEXT_WITH_NUL})
    assert response.status_code == 422
    assert RecoveryRun.objects.get().state == RunState.READY


@pytest.mark.parametrize(
    ("action", "state"), [("pause", RunState.RUNNING), ("resume", RunState.PAUSED), ("stop", RunState.RUNNING)]
)
def test_nul_in_run_action_reason(page, action, state):
    run = create_run([create_letter()], state=state, started_at=NOON)

    response = page.post(reverse("deadletters:run_action", args=[run.pk]), {"action": action, "reason": TEXT_WITH_NUL})
    assert response.status_code == 400
    assert RecoveryRun.objects.get().state == state


def test_nul_in_group_triage_fields(page):
    response = submit_action(page, create_group(), "links", ticket=TEXT_WITH_NUL)

    assert response.status_code == 422
    assert FailureGroup.objects.get().ticket is None
