"""The option `logged_errors`."""

import pytest

from deadletters.client.storage.capture import Capture, Options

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


def test_current_options_cause_no_warning(tmp_path):
    options = Options(warn_if_temporary=False, logged_errors={"*": "none"})

    assert list(Capture(tmp_path, "", options).find_warnings()) == []
