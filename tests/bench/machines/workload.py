"""Every kind of work, running all the time, and the ledger that accounts for it."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import NAMESPACE_OID, uuid4, uuid5

from django.contrib.auth.models import User
from django.db import Error, connection
from django.utils import timezone
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from redis import Redis

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.client.sending.api import API
from deadletters.client.sending.dashboard import DashboardError
from deadletters.connectors.remote.tokens import issue_token
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.models import DeadLetter, ItemState, RecoveryRun, RemoteSource, RunState
from deadletters.recovery.plan import Plan
from queues import NewMessage, publish, send, send_many
from queues.core.sources import INBOX
from queues.drainer import drain_inline
from queues.maintenance.stats import get_stats
from tests.bench.effects import check_effects
from tests.bench.harness import execute
from tests.bench.machines.deployment import WEB_SERVERS, WEBHOOK, WORKERS
from tests.bench.machines.handlers import FIX
from tests.bench.machines.network import ADDRESSES
from tests.support.protocol import failure
from tests.support.runs import start_run

LETTERS = 300
PLAN = Plan(canary=0, rate=0.5)
SOURCE = "billing"
CREATE_EFFECTS = """
CREATE TABLE effects (id serial, kind text, number integer, stream text, machine inet DEFAULT inet_client_addr())
"""

Conditions = dict[str, Callable[[], object]]


class Sender(threading.Thread):
    """Submits the numbers from 0 on, each until it is acknowledged. `count` of them have been."""

    def __init__(self, submit: Callable[[int], object]) -> None:
        super().__init__(daemon=True)
        self.submit, self.count, self.should_stop = submit, 0, False

    def run(self) -> None:
        while True:
            try:
                self.submit(self.count)
            except Error, DashboardError:
                connection.close()
            else:
                self.count += 1
                if self.should_stop:
                    return
            time.sleep(1)


class Webhook(BaseHTTPRequestHandler):
    notifications: list[str] = []

    def do_POST(self) -> None:
        self.notifications.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response_only(200)
        self.end_headers()


class Workload:
    """A slow recovery run, messages for the inbox and outbox, and one service's failures through both web servers."""

    def __init__(self) -> None:
        self.started_at = timezone.now()
        execute(CREATE_EFFECTS)
        send_many([NewMessage(type="ledger.recovery", payload=number) for number in range(LETTERS)])
        drain_inline(INBOX)
        FIX.touch()
        self.user = User.objects.create_superuser("operator")
        token = issue_token(RemoteSource.objects.create(name=SOURCE))
        self.senders = {
            "inbox": Sender(partial(send_message, send, "inbox")),
            "outbox": Sender(partial(send_message, partial(publish, destination="ledger"), "outbox")),
        } | {name: Sender(partial(report_failure, API(url, token, None), name)) for name, url in WEB_SERVERS.items()}
        threading.Thread(target=ThreadingHTTPServer(WEBHOOK, Webhook).serve_forever, daemon=True).start()

    def start(self) -> None:
        run_id = start_run(self.user, Matching(filters=LetterFilter(type="ledger.recovery")), PLAN)
        self.run = RecoveryRun.objects.get(pk=run_id)
        for sender in self.senders.values():
            sender.start()

    def expect_progress(self) -> Conditions:
        """For each kind of work, return a condition: what was under way is done, and so is something new."""
        now, items = timezone.now(), self.run.items
        [(last_id,)] = execute("SELECT coalesce(max(id), 0) FROM effects")
        counts = {name: sender.count + 2 for name, sender in self.senders.items()}

        def has_handled(kind: str) -> bool:
            return (
                len(execute("SELECT 1 FROM effects WHERE kind = %s AND number < %s", kind, counts[kind]))
                >= counts[kind]
            )

        def has_recovered() -> bool:
            is_behind = items.filter(sent_at__lte=now).exclude(state=ItemState.RECOVERED).exists()
            return not is_behind and items.filter(sent_at__gt=now, state=ItemState.RECOVERED).exists()

        def has_stored(server: str) -> bool:
            return self.senders[server].count >= counts[server]

        def has_worked(worker: str) -> bool:
            return bool(execute("SELECT 1 FROM effects WHERE machine = %s AND id > %s", ADDRESSES[worker], last_id))

        # Beat must read a new entry from the database, so tasks that it had sent earlier do not count.
        name = uuid4().hex
        interval = IntervalSchedule.objects.create(every=1, period="seconds")
        PeriodicTask.objects.create(name=name, task=name, queue=name, interval=interval, one_off=True, start_time=now)
        return {
            **{kind: partial(has_handled, kind) for kind in ("inbox", "outbox")},
            "recovery run": has_recovered,
            "beat": partial(Redis(ADDRESSES["broker"]).exists, name),
            **{server: partial(has_stored, server) for server in WEB_SERVERS},
            **{worker: partial(has_worked, worker) for worker in WORKERS},
        }

    def expect_alert(self) -> Conditions:
        """Add a rule that the next check finds to be met, and return a condition: its notification has arrived."""
        rule = {"name": uuid4().hex, "kind": AlertKind.INCIDENT, "scope": "new", "channel": "webhook", "source": SOURCE}
        AlertRule.objects.create(**rule, created_at=self.started_at)
        return {"alerts": lambda: any(rule["name"] in text for text in Webhook.notifications)}

    def finish(self) -> Conditions:
        """Stop sending, lift the run's rate limit, and return the conditions for the end of all work."""
        for sender in self.senders.values():
            sender.should_stop = True
        run = RecoveryRun.objects.filter(pk=self.run.pk)
        run.update(plan=PLAN.as_json() | {"rate": None})

        def is_idle() -> bool:
            is_sending = any(sender.is_alive() for sender in self.senders.values())
            return not is_sending and not execute("SELECT 1 FROM wh_inbox UNION ALL SELECT 1 FROM wh_outbox")

        return {"the end of the run": run.filter(state=RunState.FINISHED).exists, "empty queues": is_idle}

    def check_ledger(self) -> Iterator[str]:
        """Yield an error unless everything that was acknowledged has had its effect exactly once, in stream order."""
        counts = {name: sender.count for name, sender in self.senders.items()} | {"recovery": LETTERS}
        print("  Acknowledged:", ", ".join(f"{name} {count}" for name, count in counts.items()))
        reports = DeadLetter.objects.filter(source_table=SOURCE).values_list("origin__identity", flat=True)
        for kind, count in counts.items():
            if kind in WEB_SERVERS:
                effects = [(int(name.partition(":")[2]), None) for name in reports if name.startswith(kind)]
            else:
                effects = execute("SELECT number, stream FROM effects WHERE kind = %s ORDER BY id", kind)
            yield from (f"{kind}: {error}" for error in check_effects(effects, dict.fromkeys(range(count), 1)))
        if (states := Counter(self.run.items.values_list("state", flat=True))) != {ItemState.RECOVERED: LETTERS}:
            yield f"The run has not recovered every letter: {dict(states)}"
        if not get_stats().adds_up:
            yield "The counters do not match the rows in the queues."


def send_message(function: Callable[..., object], kind: str, number: int) -> None:
    """Send or publish a message. Its ID makes it safe to repeat a call that may have committed."""
    message_id = uuid5(NAMESPACE_OID, f"{kind}:{number}")
    function(f"ledger.{kind}", number, message_id=message_id, stream=kind if number % 2 else None)


def report_failure(api: API, server: str, number: int) -> None:
    record = failure(record_id=f"{server}:{number}", id=f"{server}:{number}")
    [result] = api.post("records", {"records": [record]}, "results")["results"]
    assert result["outcome"] == "stored", result
