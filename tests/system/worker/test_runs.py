"""Recovery runs whose steppers and drainers are killed: whoever comes next goes on, and every letter has its end."""

import json
import signal
from collections.abc import Sequence
from uuid import UUID

import pytest

from deadletters.filters import LetterFilter
from deadletters.filters.selection import Matching
from deadletters.models import DeadLetter, RecoveryItem, RunState
from deadletters.recovery import services
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs as reading
from queues import NewMessage, send_many
from queues.models import InboxMessage
from tests.support.factories import create_user
from tests.support.rows import move_with_sql
from tests.support.runs import item_counts
from tests.system.worker.conftest import Shop

pytestmark = pytest.mark.django_db(transaction=True)

GOOD = 12
SAME_BUILD = json.dumps({"GENERATION": "build-1"})
"""On another one than that of their occurrence_count the letters would be replayed, too."""
PLAN = Plan(canary=2, ramp=0, in_flight=5, stop_failures=None)


def letters_of(shop: Shop, message_type: str, count: int) -> None:
    """Let so many messages be dead, two streams among them."""
    streams = [f"s{n % 2}" if n < count // 2 else None for n in range(count)]
    new = [NewMessage(type=message_type, payload=str(n), stream=stream) for n, stream in enumerate(streams)]
    for receipt in send_many(new):
        assert move_with_sql(receipt.message_id) is not None


def begin(plan: Plan) -> UUID:
    """Start a run over all letters, and leave its freezing to a stepper."""
    olga = create_user("olga", "Operators")
    run_id = services.prepare(user=olga, scope=Matching(filters=LetterFilter()))
    services.start(user=olga, run_id=run_id, plan=plan, count=reading.count_waiting(run_id))
    return run_id


def to_the_end(shop: Shop, run_id: UUID, **faults: str) -> Sequence[int]:
    """Step and drain in processes of their own until the run has ended; return the exit codes of those that died."""
    codes = []
    faults["TEST_QUEUES"] = SAME_BUILD
    for _ in range(40):
        codes += [shop.run("dead_letters", "run-scheduled", **faults).wait(), shop.drainer(**faults).wait()]
        is_over = reading.get_run(run_id).state in (RunState.FINISHED, RunState.STOPPED)
        if is_over and not reading.count_items(run_id)["sent"] and not InboxMessage.objects.exists():
            return [code for code in codes if code]
    raise AssertionError(f"the run does not end: {item_counts(run_id)}, {shop.log()}")


@pytest.mark.parametrize("point", ["before_send", "after_send", "after_step", "before_settle", "after_settle"])
def test_a_run_goes_on_where_its_stepper_or_drainer_was_killed(shop: Shop, point: str) -> None:
    letters_of(shop, "test.Good", GOOD)
    run_id = begin(PLAN)

    assert to_the_end(shop, run_id, TEST_KILL_AT=point) == [-signal.SIGKILL]

    assert item_counts(run_id) == {"recovered": GOOD}
    assert sorted(shop.effects(), key=int) == [str(n) for n in range(GOOD)]
    assert DeadLetter.objects.filter(recovery_status=3, recoveries_total=1).count() == GOOD


@pytest.mark.parametrize("point", ["before_skip", "after_skip", "after_move"])
def test_a_run_that_stops_itself_is_stopped_whoever_is_killed(shop: Shop, point: str) -> None:
    letters_of(shop, "test.Terminal", GOOD)
    run_id = begin(Plan(canary=2))

    assert to_the_end(shop, run_id, TEST_KILL_AT=point) == [-signal.SIGKILL]

    found = item_counts(run_id)
    assert found == {"failed_differently": 2, "skipped": GOOD - 2}
    assert reading.get_run(run_id).stop_reason == "canary_failed"


def test_letters_are_collected_once_though_the_collector_is_killed(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    letters_of(shop, "test.Good", 4)
    monkeypatch.setattr(services, "_is_small", lambda scope: False)
    run_id = services.prepare(user=create_user("olga", "Operators"), scope=Matching(filters=LetterFilter()))

    codes = [
        shop.run("dead_letters", "run-scheduled", TEST_QUEUES=SAME_BUILD, TEST_KILL_AT="after_freeze").wait()
        for _ in range(2)
    ]

    assert codes == [-signal.SIGKILL, 0]
    assert reading.get_run(run_id).state == RunState.READY
    assert RecoveryItem.objects.filter(run=run_id).count() == 4
