"""A real worker rejects tasks into a dead-letter queue, so that the Celery connector and the broker's both see them."""

import json
import os
import subprocess
import sys
from contextlib import nullcontext

import psycopg
import pytest
from celery import Celery, current_app

from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.registry import get_connector
from deadletters.models import DeadLetter, Occurrence, RecoveryStatus
from tests.support.connectors import recover_all
from tests.support.draining import drain
from tests.support.workers import ROOT, database_url, eventually

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]

CELERY = "deadletters.connectors.celery.CeleryConnector"


@pytest.fixture(params=["rabbit", "sqs"])
def source(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def app(source, settings, tmp_path):
    """Start a worker for the source's queue, and make an app for its broker the current one."""
    options = source.config["OPTIONS"]
    if "url" in options:
        config = {"broker_url": options["url"], "task_default_queue": source.queue}
    else:
        source.client.set_queue_attributes(QueueUrl=source.url, Attributes={"VisibilityTimeout": "2"})
        queues = {"orders": {"url": source.url}}  # Celery's name for the queue differs from that of SQS.
        config = {
            "broker_url": options["client"]["endpoint_url"].replace("http://", "sqs://test:test@"),
            "broker_transport_options": {"predefined_queues": queues, "region": "eu-west-1", "wait_time_seconds": 1},
            "task_default_queue": "orders",
        }
    config |= dict.fromkeys(["broker_read_url", "broker_write_url"], config["broker_url"])  # Override the environment.
    spool = str(tmp_path / "spool")
    connectors = {"source": source.config, "celery": {"BACKEND": CELERY, "OPTIONS": {"spool_dir": spool}}}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": connectors}
    (tmp_path / "settings.py").write_text(f"from tests.settings import *\nDEADLETTERS['CONNECTORS'] = {connectors!r}")
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": "settings",
        "PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)]),
        "DATABASE_URL": database_url(),
        "TEST_DIR": str(tmp_path),
        "TEST_SETTINGS": json.dumps(config),
        "TMPDIR": str(tmp_path),
    }
    arguments = f"-A {__package__}.rejecting_app worker -P solo --without-mingle --without-gossip".split()
    previous = current_app._get_current_object()
    with subprocess.Popen([sys.executable, "-m", "celery", *arguments], env=environment, cwd=ROOT) as worker:
        try:
            with Celery(fixups=[]) as app:
                app.conf.update(config)
                app.amqp.queues[config["task_default_queue"]].no_declare = True
                yield app
        finally:
            previous.set_current()
            worker.kill()
            get_connector("source").close()


def wait_for_both_reports(source, count, occurrences, *, first):
    """Import `count` failures from both sides, starting with the connector `first`."""
    with psycopg.connect(database_url()) if first == "source" else nullcontext() as blocker:
        if blocker:
            blocker.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import'), hashtext('celery'))")
        else:
            eventually(lambda: Occurrence.objects.count() == occurrences, "the worker has reported")
        eventually(lambda: source.count_unacknowledged() == count, "the tasks are dead-lettered")
        run_import(get_connector("source"))
    paired = DeadLetter.objects.filter(origin__sightings__unpaired=[])
    eventually(lambda: paired.count() == DeadLetter.objects.count(), "every failure has both reports")


def test_rejected_task_has_one_letter_and_runs_once(source, app, lea, tmp_path):
    sent = []
    for first, compression in (("celery", "gzip"), ("source", "bzip2")):
        for name in ("rejected", "failed"):
            sent.append(name)
            app.send_task("charge", [name], compression=compression, ignore_result=True)
        wait_for_both_reports(source, 2, len(sent), first=first)
    assert sorted(DeadLetter.objects.values_list("source_table", flat=True)) == ["celery"] * 2 + ["source"] * 2

    recover_all(lea)
    drain("wh_outbox")
    wait_for_both_reports(source, 4, 8, first="source")
    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING, occurrence_count=2).count() == 4
    assert Occurrence.objects.filter(error_text__contains="rejecting_app.py").count() == 8

    (tmp_path / "fixed").touch()
    recover_all(lea)
    drain("wh_outbox")
    recovered = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED)
    eventually(lambda: recovered.count() == 4, "the receipts arrive")
    assert sorted((tmp_path / "runs").read_text().split()) == sorted(sent)
    assert DeadLetter.objects.count() == 4


@pytest.mark.parametrize("source", ["sqs"], indirect=True)
@pytest.mark.parametrize("has_policy", [False, True], ids=["no redrive policy", "redrive policy"])
def test_rejected_task_is_in_flight_only_if_sqs_keeps_it(source, app, has_policy):
    if not has_policy:
        source.client.set_queue_attributes(QueueUrl=source.url, Attributes={"RedrivePolicy": ""})

    app.send_task("charge", ["rejected"], ignore_result=True)
    app.send_task("unregistered", ignore_result=True)

    eventually(lambda: DeadLetter.objects.count() == 2, "the worker has reported")
    for letter in DeadLetter.objects.all():
        assert ("in_flight" in {warning.code for warning in letter.get_warning_details()}) == has_policy
    eventually(lambda: source.count_queued() == 0, "the tasks have left their queue")
    assert source.count_unacknowledged() == 2 * has_policy
