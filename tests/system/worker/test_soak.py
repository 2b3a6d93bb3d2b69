"""A small run of `make soak`, and the checks that it relies on."""

import subprocess
import sys

import pytest

from tests.bench.effects import check_effects
from tests.bench.workers import ROOT

MAX_EFFECTS = {1: 1, 2: 3, 3: 1}


@pytest.mark.slow
def test_every_message_is_accounted_for_when_workers_are_killed():
    command = [sys.executable, "-m", "tests.bench.soak", "--count", "600", "--kills", "2", "--timeout", "400"]

    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stdout + result.stderr


def test_effect_check_allows_a_non_atomic_handler_to_repeat():
    assert not list(check_effects([(1, "a"), (2, "a"), (2, "a"), (3, "a")], MAX_EFFECTS))


@pytest.mark.parametrize(
    "numbers",
    [[1, 2], [1, 2, 3, 4], [1, 1, 2, 3], [1, 2, 2, 2, 2, 3], [1, 2, 3, 2]],
    ids=["missing", "unexpected", "atomic repeated", "over the attempt limit", "out of order"],
)
def test_effect_check_reports_a_broken_guarantee(numbers):
    assert len(list(check_effects([(number, "a") for number in numbers], MAX_EFFECTS))) == 1
