"""Users and signed-in clients for the web tests."""

from collections.abc import Callable

import pytest
from django.contrib.auth.models import User
from django.test import Client

from queues.workers import wakeups
from tests.support.factories import create_user


@pytest.fixture
def operator(db) -> User:
    return create_user("olga", "Operators")


@pytest.fixture
def viewer(db) -> User:
    return create_user("vic", "Viewers")


@pytest.fixture
def stranger(db) -> User:
    return create_user("sam")


@pytest.fixture
def signed_in() -> Callable[[User], Client]:
    """Return a function that creates a signed-in client. Pass `csrf=True` to enforce CSRF checks."""

    def sign_in(user: User, *, csrf: bool = False) -> Client:
        client = Client(enforce_csrf_checks=csrf)
        client.force_login(user)
        return client

    return sign_in


@pytest.fixture
def page(signed_in, operator) -> Client:
    """A client signed in as an operator."""
    return signed_in(operator)


@pytest.fixture
def lead_page(signed_in, lead) -> Client:
    """A client signed in as a lead."""
    return signed_in(lead)


@pytest.fixture
def woken(monkeypatch) -> list[str]:
    """Record the sources whose drainers would be woken."""
    sources: list[str] = []
    monkeypatch.setattr(wakeups, "wake", sources.append)
    return sources
