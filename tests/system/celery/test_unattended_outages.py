"""Two outages of a mail server, with the guide's set-up, the default alert rules, one policy and no user."""

import socket
from collections import Counter

import pytest

from deadletters.common.failures.reasons import SourceReason
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.models import DeadLetter, PolicyMode, RecoveryStatus
from queues.core.sources import OUTBOX
from queues.maintenance import job_runner
from tests.support.clock import RECOVERY_MODELS, advance
from tests.support.draining import drain
from tests.support.launcher import get_free_port
from tests.support.notifications import get_gist, receive_mail, receive_webhooks
from tests.support.waiting import MINUTE, create_policy
from tests.support.workers import TIMEOUT, eventually
from tests.system.celery.setups import Setup

pytestmark = [pytest.mark.slow, pytest.mark.essential]

MAIL_TASK, PAYMENT_TASK = "send_receipt", "charge_card"
MINUTES_TO_FINISH = 5
NEW, ENDED = "Incident started (new error)", "Incident ended"


def run_periodic_work():
    """Do the work of the dashboard's worker once. Return True if no recovery was in flight before or afterwards."""
    recovering = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERING)
    was_idle = not recovering.exists()
    for run in job_runner.start_due_jobs(everything=True, patience=TIMEOUT).values():
        assert not run.result(TIMEOUT).error
    drain(OUTBOX)
    return was_idle and not recovering.exists()


class Night:
    """The shop, whose mail server is down except during `end_outage`."""

    def __init__(self, deployment, notifications):
        self.deployment, self.notifications = deployment, notifications
        self.port = get_free_port()
        self.sent = []

    def send(self, task, *names):
        for name in names:
            self.deployment.call("send_task", task, name, {"args": [self.port, f"{name}@shop.example"]})
            self.sent.append(name)

    def wait_for_deliveries(self, event):
        """Wait for an event of each task's last delivery. At a warm shutdown, Celery can run a task and requeue it."""

        def has_happened():
            records = self.deployment.ledger.read()
            latest = {record["id"]: record["event"] for record in records if record["event"] in ("received", event)}
            return all(latest.get(name) == event for name in self.sent)

        eventually(has_happened, f"every task is {event}")

    def settle(self):
        eventually(lambda: DeadLetter.objects.count() == len(self.sent), "every task has a letter")
        eventually(run_periodic_work, "every recovery has an outcome")

    def kill_worker_before_it_sends(self, name):
        """Kill the worker while a new task and a canary wait for the server's greeting."""
        with socket.create_server(("127.0.0.1", self.port)) as server:
            server.settimeout(TIMEOUT)
            self.send(MAIL_TASK, name)
            advance(MINUTE, only=RECOVERY_MODELS)
            run_periodic_work()
            with server.accept()[0], server.accept()[0]:
                self.wait_for_deliveries("acknowledged")
                self.deployment.kill_worker()
        self.deployment.restart_worker()
        crashes = DeadLetter.objects.filter(source_reason=SourceReason.WORKER_DIED)
        eventually(lambda: crashes.count() == 2, "both crashes are stored")

    def end_outage(self):
        """Return the recipients of the mails that arrive."""
        with receive_mail(self.port) as (_url, mails):
            for _ in range(MINUTES_TO_FINISH):
                advance(MINUTE, only=RECOVERY_MODELS)
                self.settle()
        return sorted(mail["To"].partition("@")[0] for mail in mails)

    def take_notifications(self, count):
        """Return the tasks that need attention, and the event, of each new notification."""
        eventually(lambda: run_periodic_work() and len(self.notifications) >= count, "the notifications arrive")
        gists = [get_gist(notification["title"]) for notification in self.notifications]
        self.notifications.clear()
        return sorted(gists)


@pytest.fixture
def night(deploy, settings, dashboard_url):
    with receive_webhooks() as (url, notifications):
        settings.DEADLETTERS = {
            **settings.DEADLETTERS,
            "CONNECTORS": {},
            "BASE_URL": dashboard_url,
            "ALERT_CHANNELS": {"default": url},
        }
        create_default_alert_rules()
        setup = Setup("prefork", reporting="http")
        deployment = deploy(setup, logged_errors={MAIL_TASK: "exceptions", PAYMENT_TASK: "exceptions"})
        deployment.wait_until_ready()
        yield Night(deployment, notifications)


def test_two_outages_are_announced_and_finished_without_an_operator(night):
    create_policy(source="shop", message_type=MAIL_TASK, error_class="ConnectionRefusedError", mode=PolicyMode.REPEAT)

    night.send(MAIL_TASK, "ada", "ben", "cleo")
    night.send(PAYMENT_TASK, "payer")
    night.settle()
    assert night.take_notifications(2) == [("", NEW), (PAYMENT_TASK, NEW)]
    assert night.end_outage() == ["ada", "ben", "cleo"]
    assert night.take_notifications(1) == [("", ENDED)]

    night.send(MAIL_TASK, "dan", "eva")
    night.settle()
    assert night.take_notifications(1) == [("", "Incident started")]
    night.send(MAIL_TASK, "finn", "gus")
    night.deployment.upgrade(DEADLETTERS_BUILD="2.0")
    night.wait_for_deliveries("acknowledged")
    night.wait_for_deliveries("finished")
    night.settle()
    night.kill_worker_before_it_sends("hana")
    night.settle()
    # The worker's crash is another group, to which the canary's letter has moved.
    assert night.take_notifications(1) == [("", NEW)]
    assert night.end_outage() == ["dan", "eva", "finn", "gus", "hana"]
    assert night.take_notifications(2) == [("", ENDED), ("", ENDED)]

    night.deployment.stop_worker()
    assert night.deployment.count("charged") == 1
    assert Counter(DeadLetter.objects.values_list("message_type", "recovery_status")) == {
        (MAIL_TASK, RecoveryStatus.RECOVERED): 8,
        (PAYMENT_TASK, RecoveryStatus.PENDING): 1,
    }
