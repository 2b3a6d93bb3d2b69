"""`manage.py queues rebuild` reapplies each event exactly once into a read model that it has emptied."""

import pytest
from asgiref.sync import sync_to_async
from django.core.management import CommandError, call_command
from django.db import OperationalError, transaction

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import Terminal, append_event, projects
from queues.core.messages import stream_uuid
from queues.core.outcomes import OutcomeKind
from queues.core.sources import PERSPECTIVES
from queues.models import PerspectiveSubscription
from queues.perspectives import rebuild, subscribe
from queues.perspectives.status import State
from tests.support.draining import drain
from tests.support.locking import run_concurrently
from tests.support.projecting import append_events, get_cursor
from tests.support.read_models import get_status, give_up
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("unrelated_rows")]


class Ledger:
    """A projection that inserts one row per event, so a duplicate or missing event shows."""

    def __init__(self, sql):
        self.sql = sql
        self.side_effect = lambda message: None
        self.rewound = []

    def register(self, *extra_types, **options):
        projects(
            "totals", "test.Happened", *extra_types, **{"independent_streams": True, "rewind": self.rewind, **options}
        )(self.apply)

    def apply(self, message):
        self.sql("INSERT INTO test_ledger VALUES (%s, %s)", message.meta.stream_id, message.meta.version)
        self.side_effect(message)

    def rewind(self, stream_id):
        self.rewound.append(stream_id)
        self.sql("DELETE FROM test_ledger WHERE stream_id = %s", stream_id)

    def versions(self, stream="a"):
        rows = self.sql("SELECT version FROM test_ledger WHERE stream_id = %s ORDER BY id", stream_uuid(stream))
        return [row["version"] for row in rows]

    def fail_once(self, stream, version):
        def fail(message):
            if (message.meta.stream, message.meta.version) == (stream, version):
                self.side_effect = lambda message: None
                raise Terminal("broken password=hunter2")

        self.side_effect = fail

    def populate(self, *streams, **options):
        """Register the projection and drain three events of each stream."""
        self.register(**options)
        subscribe()
        for stream in streams:
            append_events(stream, 3)
        drain(PERSPECTIVES)


@pytest.fixture
def ledger(handlers, sql):
    sql("CREATE TABLE test_ledger (stream_id uuid, version integer, id serial)")
    yield Ledger(sql)
    sql("DROP TABLE test_ledger")
    PerspectiveSubscription.objects.filter(perspective_name="totals").delete()


def run_rebuild(*args):
    call_command("queues", "rebuild", "totals", *args)


def test_rebuild_repairs_every_stream(ledger, sql):
    ledger.populate("a", "b")
    sql("UPDATE test_ledger SET version = 0")

    run_rebuild()

    assert ledger.versions("a") == ledger.versions("b") == [1, 2, 3]


def test_workers_finish_an_interrupted_rebuild(ledger, monkeypatch):
    def interrupt(*_args, **_kwargs):
        raise KeyboardInterrupt

    ledger.populate("a")
    monkeypatch.setattr("queues.management.subcommands.rebuild.drain", interrupt)

    with pytest.raises(CommandError, match="workers") as error:
        run_rebuild()

    assert error.value.returncode == 130
    assert ledger.versions() == []
    drain(PERSPECTIVES)
    assert ledger.versions() == [1, 2, 3]


def test_stream_option_leaves_other_streams_alone(ledger, sql, monkeypatch):
    monkeypatch.setattr("queues.store.events.PAGE_SIZE", 2)
    ledger.populate("a", "b")
    sql("UPDATE test_ledger SET version = 0")

    run_rebuild("--stream", "a")

    assert (ledger.versions("a"), ledger.versions("b")) == ([1, 2, 3], [0, 0, 0])


def test_new_perspective_is_backfilled_and_subscribed(ledger):
    append_events("a", 2)
    ledger.register(rewind=None)

    run_rebuild()
    assert get_cursor("a").version == 2
    append_events("a", 1)
    drain(PERSPECTIVES)

    assert ledger.versions() == [1, 2, 3]


def test_async_projection_and_rewind_are_awaited(ledger):
    append_events("a", 2)
    projects("totals", "test.Happened", independent_streams=True, rewind=sync_to_async(ledger.rewind))(
        sync_to_async(ledger.apply)
    )

    run_rebuild()
    run_rebuild()

    assert ledger.versions() == [1, 2]


def test_applied_stream_is_not_reapplied_without_rewind(ledger):
    ledger.populate("a", rewind=None)

    with pytest.raises(CommandError):
        run_rebuild()

    assert ledger.versions() == [1, 2, 3]


def test_queued_events_of_a_stream_are_left_to_drainers(ledger):
    ledger.populate("a")
    append_events("a", 2)

    run_rebuild("--stream", "a")
    assert ledger.versions() == [1, 2, 3]
    drain(PERSPECTIVES)

    assert ledger.versions() == [1, 2, 3, 4, 5]


def test_added_type_is_applied_in_order_with_a_queued_event(ledger):
    ledger.populate("a")
    append_events("a", 1)
    append_event("a", "test.New", 0)
    ledger.register("test.New")

    with pytest.raises(CommandError):
        run_rebuild("--stream", "a")
    run_rebuild()

    assert ledger.versions() == [1, 2, 3, 4, 5]


def test_old_event_of_an_added_type_gets_a_letter_that_can_be_given_up(ledger):
    ledger.populate("a", "b")
    fee = append_event("a", "test.Fee", 0)
    append_events("a", 1)
    drain(PERSPECTIVES)
    ledger.register("test.Fee")
    ledger.fail_once("a", fee.version)

    with pytest.raises(CommandError):
        run_rebuild()
    assert ledger.versions("b") == [1, 2, 3]
    give_up(DeadLetter.objects.get(message_type="test.Fee"))
    drain(PERSPECTIVES)

    assert ledger.versions("a") == [1, 2, 3, 5]
    assert get_status("totals").state == State.INCOMPLETE


def test_failing_rewind_changes_nothing(ledger):
    def rewind(stream_id):
        ledger.rewind(stream_id)
        if len(ledger.rewound) == 2:
            raise ValueError("password=hunter2")

    ledger.populate("a", "b", rewind=rewind)

    with pytest.raises(CommandError, match="ValueError") as raised:
        run_rebuild()

    assert "hunter2" not in str(raised.value)
    assert ledger.versions("a") == ledger.versions("b") == [1, 2, 3]
    assert get_status("totals").state == State.UP_TO_DATE


def test_reset_empties_the_whole_perspective_and_rewind_one_stream(ledger, sql):
    ledger.populate("a", "b", independent_streams=True, reset=lambda: sql("DELETE FROM test_ledger"))

    run_rebuild()
    run_rebuild("--stream", "a")

    assert ledger.rewound == [stream_uuid("a")]
    assert ledger.versions("a") == ledger.versions("b") == [1, 2, 3]


def test_events_use_no_delays_while_the_read_model_is_emptied(ledger):
    def append_and_drain():
        append_events("a", 1)
        assert drain(PERSPECTIVES).counts == {}

    def rewind(stream_id):
        ledger.rewind(stream_id)
        run_concurrently(append_and_drain)

    ledger.populate("a", rewind=rewind)

    run_rebuild()
    drain(PERSPECTIVES)

    assert ledger.versions() == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("build", "args", "resumes"), [("1", [], True), ("1", ["--restart"], False), ("2", ["--resume"], True)]
)
def test_unfinished_rebuild_is_resumed_or_restarted(ledger, handlers, configure, build, args, resumes):
    configure(GENERATION="1")
    ledger.populate("a")
    rebuild.reset(handlers.projection("totals"), "totals")
    ledger.rewound.clear()
    configure(GENERATION=build)

    run_rebuild(*args)

    assert bool(ledger.rewound) != resumes
    assert ledger.versions() == [1, 2, 3]


def test_failed_stream_keeps_its_state(ledger, capsys):
    ledger.populate("a")
    ledger.fail_once("a", 2)

    with pytest.raises(CommandError):
        run_rebuild("--stream", "a")

    assert ledger.versions() == [1, 2, 3]
    assert "hunter2" not in capsys.readouterr().err


@pytest.mark.parametrize(("after_death", "expected"), [("hold", [1]), ("continue", [1, 3])])
def test_dead_lettered_event_is_reported_and_left_for_recovery(ledger, capsys, after_death, expected):
    ledger.fail_once("a", 2)
    ledger.populate("a", after_death=after_death)
    capsys.readouterr()

    run_rebuild("--stream", "a")

    assert ledger.versions() == expected
    warnings = capsys.readouterr().err
    assert str(stream_uuid("a")) in warnings
    assert ("blocked" in warnings) == (after_death == "hold")
    recover(own(DeadLetter).get().pk, "ann")
    drain(PERSPECTIVES)
    assert ledger.versions() == [1, 2, 3]


def test_event_appended_during_a_rebuild_is_applied_afterwards(ledger, make_events_due):
    ledger.populate("a")

    def append_and_drain():
        ledger.side_effect = lambda message: None
        append_events("a", 1)
        assert drain(PERSPECTIVES).counts == {OutcomeKind.DELAYED: 1}

    ledger.side_effect = lambda message: run_concurrently(append_and_drain)
    run_rebuild("--stream", "a")
    make_events_due()
    drain(PERSPECTIVES)

    assert ledger.versions() == [1, 2, 3, 4]


def test_stream_is_not_reset_while_a_drainer_applies_an_event(ledger, handlers, monkeypatch):
    monkeypatch.setattr(rebuild, "LOCK_TIMEOUT_SECONDS", 0.01)

    def try_rebuild():
        with pytest.raises(OperationalError, match="lock timeout"):
            rebuild.rebuild_stream(handlers.projection("totals"), "totals", stream_uuid("a"))

    ledger.side_effect = lambda message: run_concurrently(try_rebuild)
    ledger.populate("a")

    assert (ledger.versions(), ledger.rewound) == ([1, 2, 3], [])


def test_backfill_does_not_start_while_an_earlier_append_is_uncommitted(ledger, monkeypatch):
    ledger.register()
    with transaction.atomic():
        append_events("a", 1)
        with monkeypatch.context() as patch:
            patch.setattr("queues.management.subcommands.rebuild.PATIENCE_SECONDS", 0)
            with pytest.raises(CommandError):
                run_concurrently(run_rebuild)

    run_rebuild()

    assert ledger.versions() == [1]


@pytest.mark.parametrize("args", [["typo"], ["totals", "--stream", "typo"]])
def test_unknown_perspective_or_stream_is_an_error(ledger, args):
    ledger.register()

    with pytest.raises(CommandError, match="typo"):
        call_command("queues", "rebuild", *args)
