"""No regular expression takes more than linear time. New ones are found and attacked without being listed here.

This compares the CPU times of one thread, which do not depend on the load, with a wide margin.
"""

import re

import pytest

from deadletters.erasure.mentions import Mentions
from queues.masking.secrets.names import Names
from tests.support.regexes import Regex, find_attack, find_regexes

EXEMPT = {
    "deadletters.client.replay.command._VARIABLE_TEXT": "It reads at most 200 characters.",
    "queues.setup.definitions._STATEMENT": "It reads our own SQL files.",
}


@pytest.mark.slow
def test_every_pattern_takes_linear_time():
    built_at_run_time = [
        Regex("secret names", Names(["tax_id"], []).fragment, "findall"),
        *(Regex(f"mentions of {each}", Mentions("order", each)._regex, "findall") for each in ("42", "a@a.example")),
    ]

    regexes = [regex for regex in [*find_regexes(), *built_at_run_time] if regex.name not in EXEMPT]

    assert not {regex.name: attack for regex in regexes if (attack := find_attack(regex))}


@pytest.mark.slow
@pytest.mark.parametrize(("pattern", "method"), [(r"\w*OutOfStock\w*", "fullmatch"), (r"a++$", "search")])
def test_quadratic_pattern_is_detected(pattern, method):
    assert find_attack(Regex("example", re.compile(pattern), method))
