"""A traceback that was printed in a terminal is read like the same traceback without colours."""

import json
from traceback import TracebackException

import pytest

from deadletters.common.text import escape_controls
from deadletters.contents.errors.error_lines import mask_error_line, mask_other_error_lines
from deadletters.contents.errors.tracebacks import split_traceback
from queues.masking.documents import mask_json
from queues.masking.quoted import Secrets
from queues.masking.text import MASK
from tests.support.error_texts import get_fingerprint

CHAIN = "try:\n    {}['total']\nexcept KeyError as error:\n    raise ValueError(message) from error"
GROUP = "raise ExceptionGroup(message, [KeyError('total')])"


def print_error(source, message="no total", *, colorize):
    with pytest.raises(Exception) as caught:  # noqa: PT011
        exec(compile(source, "/app/shop/tasks.py", "exec"), {"message": message})
    return "".join(TracebackException.from_exception(caught.value).format(colorize=colorize))


@pytest.mark.parametrize("store", [str, escape_controls], ids=["raw", "escaped"])
@pytest.mark.parametrize("source", [CHAIN, GROUP], ids=["chain", "group"])
def test_colours_change_neither_the_group_nor_the_error_lines(source, store):
    plain, coloured = print_error(source, colorize=False), store(print_error(source, colorize=True))

    assert coloured != plain
    assert get_fingerprint(coloured) == get_fingerprint(plain)
    assert mask_error_line(coloured) == mask_error_line(plain)
    assert mask_other_error_lines(coloured, 300) == mask_other_error_lines(plain, 300)
    assert split_traceback(coloured) == split_traceback(plain)


def test_brackets_without_an_escape_character_are_kept():
    assert get_fingerprint("ValueError: no slot in [5m, 10m]").message == "no slot in [5m, 10m]"


@pytest.mark.parametrize("secret", ["moon" + "flower", "ab" + "c"])
def test_secret_from_the_payload_is_hidden_next_to_a_colour(secret):
    secrets = Secrets(mask_json(json.dumps({"password": secret})))
    error = escape_controls(print_error(CHAIN, secret, colorize=True))

    assert mask_error_line(secrets.hide(error)) == f"ValueError: {MASK}"


def test_removing_a_colour_does_not_join_a_secret_name_to_another_word():
    secret = "moon" + "flower"

    assert secret not in mask_error_line(print_error(CHAIN, f"db\x1b[1mpwd={secret}", colorize=True))
