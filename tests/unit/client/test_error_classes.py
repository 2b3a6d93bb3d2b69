"""The exception classes in the option `exclude`."""

import json

import pytest

from deadletters.client.hooks.attempt_state import Outcome
from deadletters.client.storage.capture import Capture, Options


@pytest.mark.parametrize(
    ("value", "matches"),
    [
        (json.JSONDecodeError, True),
        (ValueError, True),
        ("json.JSONDecodeError", True),
        ("json.decoder.JSONDecodeError", True),
        (KeyError, False),
        ("json.*", False),
        ("json.loads", False),
        ("missing.Error", False),
        ("", False),
    ],
)
def test_error_is_excluded_by_a_class_or_its_path_but_not_by_its_cause(tmp_path, value, matches):
    capture, error = Capture(tmp_path, "", Options(exclude=[value])), json.JSONDecodeError("No", "", 0)
    error.__context__ = error.__cause__ = KeyError()

    outcome = Outcome.from_error(error)

    assert bool(capture.get_excluded_errors(None).intersection(outcome.error_classes)) == matches
    assert not capture.is_excluded("shop.charge")


@pytest.mark.parametrize("value", [KeyError, [KeyError()], [int], [None], [(KeyError,)]])
def test_other_values_are_refused(value):
    with pytest.raises(ValueError, match="exclude"):
        Options(exclude=value)
