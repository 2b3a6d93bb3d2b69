"""Kill the process with SIGKILL at a named point, by wrapping the function that reaches it.

TEST_KILL_AT is a comma-separated list of `name` or `name:n`, which kills at the nth time that a process reaches the
point. Each entry kills one process of a test, so a restarted process gets past it.
"""

import os
import signal
from itertools import count
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

BEFORE, AFTER = "before", "after"

DRAINER_POINTS = {
    "after_claim": (BEFORE, "queues.drainer.crash_journal.ClaimJournal.add_messages"),
    "after_journal": (AFTER, "queues.drainer.crash_journal.ClaimJournal.add_messages"),
    "before_handler": (AFTER, "queues.drainer.dispatch.prepare"),
    "after_handler": (AFTER, "queues.drainer.execute.JobRunner.call_handler"),
    "before_record": (BEFORE, "queues.drainer.record.write"),
    "before_commit": (AFTER, "queues.drainer.record.write"),
    "before_closing_query": (BEFORE, "queues.drainer.session.Session.commit"),
    "after_closing_query": (AFTER, "queues.drainer.session.Session.commit"),
    "after_commit": (BEFORE, "queues.drainer.crash_journal.ClaimJournal.mark_recorded"),
    "before_release": (BEFORE, "queues.store.claims.Lease.release"),
    "after_release": (AFTER, "queues.store.claims.Lease.release"),
    "before_journal_delete": (BEFORE, "queues.drainer.crash_journal.ClaimJournal.delete"),
}
POINTS = {
    **DRAINER_POINTS,
    "after_write": (AFTER, "tests.system.worker.shop.handlers.write"),
    "after_save": (AFTER, "queues.drainer.record.save"),
    "after_journal_recovery": (AFTER, "queues.drainer.crash_recovery.recover_journal"),
    "after_move": (AFTER, "deadletters.store.Store.move"),
    "after_settle": (AFTER, "deadletters.store.Store.settle"),
    "after_register": (AFTER, "deadletters.recovery.builds.register"),
    "after_run_created": (AFTER, "deadletters.recovery.services.start_automatic"),
    "after_snapshot": (AFTER, "deadletters.recovery.snapshot._insert_items"),
    "after_send": (AFTER, "deadletters.recovery.store.send_items"),
    "after_dispatch": (AFTER, "deadletters.recovery.dispatcher._dispatch_next"),
    "after_skip": (AFTER, "deadletters.recovery.store.skip_waiting_items"),
}


def install() -> None:
    """Arm the first entry of TEST_KILL_AT that has not killed a process yet."""
    entries = filter(None, os.environ.get("TEST_KILL_AT", "").split(","))
    markers = {Path(os.environ["TEST_DIR"], f"killed-{index}"): entry for index, entry in enumerate(entries)}
    marker = next((path for path in markers if not path.exists()), None)
    if marker is None:
        return
    name, _, nth = markers[marker].partition(":")
    when, path = POINTS[name]
    owner_path, _, attribute = path.rpartition(".")
    owner = resolve_name(owner_path)
    function, hits = getattr(owner, attribute), count(1)

    def reach(position: str) -> None:
        if position == when and next(hits) == int(nth or 1):
            marker.touch()
            os.kill(os.getpid(), signal.SIGKILL)

    def wrapper(*args: Any, **kwargs: Any) -> Any:
        reach(BEFORE)
        result = function(*args, **kwargs)
        reach(AFTER)
        return result

    setattr(owner, attribute, wrapper)
