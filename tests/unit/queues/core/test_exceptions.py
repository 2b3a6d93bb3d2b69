"""Messages and attributes of the queues' exceptions."""

import pytest

from queues.core.exceptions import (
    HandlerConflict,
    InvalidMessage,
    InvalidSetting,
    LeaseLost,
    PayloadUnreadable,
    QueuesError,
)


def test_message_defaults_to_docstring() -> None:
    assert str(LeaseLost()) == LeaseLost.__doc__
    assert str(LeaseLost("row 7")) == "row 7"


@pytest.mark.parametrize("error", [InvalidMessage("why"), PayloadUnreadable("why")])
def test_reason_is_the_message(error: InvalidMessage | PayloadUnreadable) -> None:
    assert (str(error), error.reason) == ("why", "why")


def test_invalid_setting_shows_name_value_and_expectation() -> None:
    assert str(InvalidSetting("MAX_ATTEMPTS", 0, "at least 1")) == "MAX_ATTEMPTS is 0; it must be at least 1"


def test_conflict_names_type_and_both_handlers() -> None:
    message = str(HandlerConflict("shop.Place", "a.first", "b.second"))

    assert all(name in message for name in ("shop.Place", "a.first", "b.second"))


def test_exceptions_share_base_class() -> None:
    assert all(issubclass(cls, QueuesError) for cls in (LeaseLost, HandlerConflict, InvalidMessage, InvalidSetting))
