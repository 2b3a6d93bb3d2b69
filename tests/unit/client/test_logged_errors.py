"""The option `logged_errors`, and the three that it has replaced."""

import pytest
from celery import Celery

from deadletters.client.connecting import connect
from deadletters.client.logged_errors import convert_lists
from deadletters.client.storage.capture import Capture, Options
from deadletters.connectors.celery import CeleryConnector

TASKS = ("mail.send", "mail.ping", "other")
ALL, EXCEPTIONS = "error_logged", "exception_logged"


def list_reasons(**options):
    return list(map(Options(**options).get_logged_reason, TASKS))


def test_logged_errors_give_no_letters_by_default():
    assert list_reasons() == [None] * 3


def test_first_pattern_that_matches_decides():
    option = {"mail.ping": "exceptions", "mail.*": "all", "*": "none"}

    assert list_reasons(logged_errors=option) == [ALL, EXCEPTIONS, None]


@pytest.mark.parametrize("value", [["mail.*"], "all", {"mail.*": True}, {"a": "any"}, {"*": "none", "a": "all"}])
def test_invalid_option_is_named(value):
    with pytest.raises(ValueError, match="logged_errors"):
        Options(logged_errors=value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("fail_on_logged_exception", True),
        ("fail_on_logged_exception", False),
        ("fail_on_logged_error", ["mail.*"]),
        ("ignore_logged_errors", []),
    ],
)
def test_removed_option_is_refused_with_its_replacement(name, value):
    message = f"{name} .* logged_errors"

    with pytest.raises(ValueError, match=message):
        connect(Celery(set_as_current=False), **{name: value})
    with pytest.raises(ValueError, match=message):
        CeleryConnector("celery", **{name: value})


@pytest.mark.parametrize(
    ("ignored", "failing", "reasons"),
    [
        ([], ["mail.*"], [ALL, ALL, None]),
        (["*.ping"], ["mail.*"], [ALL, None, None]),
        (["*"], ["mail.*"], [None] * 3),
        ([], ["*"], [ALL] * 3),
    ],
)
def test_lists_that_an_old_client_reports_become_an_option_with_their_effect(ignored, failing, reasons):
    assert list_reasons(logged_errors=convert_lists(ignored, failing)) == reasons


def test_current_options_cause_no_warning(tmp_path):
    options = Options(warn_if_temporary=False, logged_errors={"*": "none"})

    assert list(Capture(tmp_path, "", options).find_warnings()) == []
