import pytest

from deadletters.models import DeadLetter, FailureGroup
from deadletters.triage.groups import refingerprint
from tests.support.api import APIClient, serve_webhook
from tests.support.runs import OrderHandler, dead_letter_messages


@pytest.fixture
def api(db) -> APIClient:
    return APIClient("Operators")


@pytest.fixture
def reporter(db) -> APIClient:
    return APIClient("Reporters")


@pytest.fixture
def webhook(settings):
    with serve_webhook(settings) as webhook:
        yield webhook


@pytest.fixture
def handler(db, handlers) -> OrderHandler:
    return OrderHandler()


@pytest.fixture
def letter(handler) -> DeadLetter:
    dead_letter_messages(1)
    return DeadLetter.objects.get()


@pytest.fixture
def group(letter) -> FailureGroup:
    refingerprint.update_groups()
    return FailureGroup.objects.get()
