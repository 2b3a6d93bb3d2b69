"""The holds, refusals and warnings of version 0.2.0 are converted, and no letter that was blocked is sent."""

from pathlib import Path

import pytest

from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERED, RECOVERING
from tests.support.host_project import load_dump
from tests.system.host.test_upgrade import assert_same_schema

pytestmark = [pytest.mark.slow, pytest.mark.essential]

STATES_SQL = """
SELECT origin ->> 'identity', recovery_status, hold_reason,
       ARRAY(SELECT DISTINCT code FROM deadletters_get_warnings(dead_letter_id) ORDER BY 1)
  FROM wh_dead_letters
"""
STATES = {
    "open": (OPEN, None, []),
    "queued": (RECOVERING, None, []),
    "recovered": (RECOVERED, None, []),
    "given-up": (GIVEN_UP, None, []),
    "held": (HELD, None, []),
    "in-held-group": (HELD, None, []),
    "held-by-sql": (HELD, "inspect", []),
    "exhausted": (HELD, "exhausted", []),
    "unclaimed": (HELD, "no_outcome", []),
    "no-receipt": (HELD, "no_outcome", ["in_flight"]),
    "no-receipt-in-held-group": (HELD, "no_outcome", ["in_flight"]),
    "refused-by-worker": (HELD, "refused", []),
    "refused-by-broker": (HELD, "refused", []),
    "logged-error": (HELD, "inspect", ["may_have_run"]),
    "redelivered": (OPEN, None, ["may_have_run"]),
    "chord": (OPEN, None, ["workflow"]),
    "free-text": (OPEN, None, ["other"]),
    "died": (OPEN, None, ["in_flight", "may_have_run"]),
}


def test_letters_keep_their_meaning(new_host, migrated_database):
    load_dump(new_host.database, Path(__file__).with_name("0.2.0.sql").read_text())
    new_host.append("mysite/settings.py", 'INSTALLED_APPS += ["django_celery_beat", "knox"]')

    new_host.manage("migrate")

    assert_same_schema(new_host.database, migrated_database)
    assert {name: tuple(state) for name, *state in new_host.query(STATES_SQL)} == STATES
    assert new_host.query("SELECT FROM wh_dead_letters WHERE origin ?| '{refusal, warnings}'") == []

    result = new_host.evaluate("""
        from django.contrib.auth.models import User
        from django.db import transaction
        from deadletters.triage.groups.recount import recount
        from deadletters.models import DeadLetter, RecoveryRun
        from deadletters.lifecycle.policies.decisions import apply_policies
        from deadletters.recovery import builds, dispatcher, scheduler, services
        from deadletters.recovery.plan import Plan

        def dispatch():
            dispatcher.dispatch_runs(60)
            return sorted(DeadLetter.objects.filter(recovery_status=1).values_list("origin__identity", flat=True))

        result = {"wrong_counts": recount()}
        result["refusal"] = DeadLetter.objects.get(origin__identity="refused-by-worker").refusal
        with transaction.atomic():
            apply_policies(list(DeadLetter.objects.values_list("pk", flat=True)))
        DeadLetter.objects.filter(recovery_status=0).update(next_recovery_at="2020-01-01 00:00+00:00")
        builds.check()
        scheduler.recover_due(seconds=60)
        result["sent_by_policy"] = dispatch()

        run = RecoveryRun.objects.get(kind="manual")
        services.start(user=User.objects.get(username="ann"), run_id=run.pk, plan=Plan(), acknowledge_warnings=True)
        result["sent_by_run"] = sorted(set(dispatch()) - set(result["sent_by_policy"]))
    """)

    assert result == {
        "wrong_counts": 0,
        "refusal": "The task has no parameter user.",
        "sent_by_policy": ["open", "queued"],
        "sent_by_run": ["chord", "free-text", "redelivered"],
    }
