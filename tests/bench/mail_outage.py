"""An outage of the mail server of a service that reports over HTTP. It runs once, with the default settings."""

import time
from functools import partial

from django.db.models import Sum

from deadletters.models import DeadLetter, PolicyMode, RecoveryRun, RecoveryStatus
from tests.bench import tasks
from tests.bench.capture import Service
from tests.bench.harness import Bench, Sample
from tests.bench.incidents import run_deployment
from tests.bench.workers import Workers
from tests.support.launcher import get_free_port, get_web_command, is_healthy
from tests.support.notifications import receive_mail
from tests.support.waiting import create_policy

TIMEOUT_SECONDS = 900


def mail_outage(bench: Bench) -> None:
    """1,000 tasks log an error as the outage starts. A policy has the default limit and delay."""
    count, web_port, mail_port = bench.size(1_000), get_free_port(), get_free_port()
    unrecovered = DeadLetter.objects.exclude(recovery_status=RecoveryStatus.RECOVERED)
    with run_deployment(), Workers(get_web_command(web_port)) as web:
        service = Service(f"http://127.0.0.1:{web_port}/")
        web.wait_until(partial(is_healthy, service.url))
        create_policy(
            source="bench",
            message_type=tasks.send_receipt.name,
            error_class="ConnectionRefusedError",
            mode=PolicyMode.REPEAT,
        )
        with service.create_worker(captures=True) as workers:
            wait_until = partial(workers.wait_until, timeout=TIMEOUT_SECONDS, interval=0.5)
            service.wait_until_ready(workers)
            started_at = time.monotonic()
            for number in range(count):
                service.app.send_task(tasks.send_receipt.name, [mail_port, f"buyer{number}@shop.example"])
            wait_until(lambda: DeadLetter.objects.count() == count)
            time.sleep(max(started_at + bench.outage_seconds - time.monotonic(), 0))

            with receive_mail(mail_port) as (_url, mails):
                ended_at = time.monotonic()
                bench.report("outage", "s", [Sample(ended_at - started_at)])
                wait_until(lambda: mails)
                bench.report("until the first mail", "s", [Sample(time.monotonic() - ended_at)])
                wait_until(lambda: len(mails) >= count and len({mail["To"] for mail in mails}) == count)
                bench.check("until the last mail", time.monotonic() - ended_at, at_most=300, unit="s")
                wait_until(lambda: not unrecovered.exists())
                bench.check("until all are recovered", time.monotonic() - ended_at, at_most=300, unit="s")

    bench.check("duplicates", len(mails) - count, at_most=0, unit="mails")
    bench.report("canaries", "sends", [Sample(RecoveryRun.objects.aggregate(count=Sum("canary_count"))["count"])])
