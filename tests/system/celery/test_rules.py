"""The five rules, checked from the outside with real workers.

Select set-ups with `-k`, as in `-k "full and gevent"`. CELERY_CASES replaces the cases of every set-up, as in
`CELERY_CASES="retry*,chain"`. CELERY_SETUP runs one set-up that is not in the tables, such as
`solo-sqs-oldest-redis-otel`.
"""

import os
from fnmatch import fnmatchcase
from itertools import combinations, product

import pytest

from tests.support.factories import create_user
from tests.system.celery.audit import Audit
from tests.system.celery.cases import CASES, REPRESENTATIVE_CASES
from tests.system.celery.setups import DIMENSIONS, FULL_LIST, PAIRS, UNSUPPORTED_PAIRS, Setup

CHOSEN_SETUPS = [Setup(*os.environ["CELERY_SETUP"].split("-"))] if "CELERY_SETUP" in os.environ else []


def check_cases(deploy, setup, names, *, has_control):
    if patterns := os.environ.get("CELERY_CASES"):
        names = [name for name in CASES if any(fnmatchcase(name, pattern) for pattern in patterns.split(","))]
    cases = [CASES[name] for name in names if not CASES[name].get_skip_reason(setup)]
    has_routes = any("queue" in name or "exchange" in name for name in names)
    deployment = deploy(setup, has_routes=has_routes)
    control = deploy(setup, has_routes=has_routes, captures=False) if has_control else None
    audit = Audit(cases, deployment, control, create_user("lea", "Leads"))

    audit.run()

    if audit.problems:
        pytest.fail(audit.format_problems(), pytrace=False)


@pytest.mark.slow
@pytest.mark.parametrize("setup", CHOSEN_SETUPS or FULL_LIST, ids=str)
def test_full_list(deploy, setup):
    check_cases(deploy, setup, list(CASES), has_control=True)


@pytest.mark.slow
@pytest.mark.parametrize("setup", CHOSEN_SETUPS or PAIRS, ids=str)
def test_representative_cases(deploy, setup):
    check_cases(deploy, setup, REPRESENTATIVE_CASES, has_control=False)


def test_the_setups_cover_every_supported_pair_of_values():
    pairs = {pair for first, second in combinations(DIMENSIONS.values(), 2) for pair in product(first, second)}

    assert {pair for setup in PAIRS for pair in combinations(setup, 2)} == pairs - UNSUPPORTED_PAIRS.keys()
