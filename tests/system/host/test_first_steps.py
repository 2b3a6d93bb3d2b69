"""The overview's first steps work in a project that has only the built-in queues."""

import shlex

import pytest
from bs4 import BeautifulSoup

from deadletters.models import RecoveryStatus
from tests.support.launcher import wait_until

pytestmark = pytest.mark.slow


def read_steps(host):
    html = host.evaluate('result = sign_in().get("/dead-letters/overview/setup", headers={"HX-Request": "true"}).text')
    return BeautifulSoup(html, "html.parser")


def test_steps_lead_to_a_recovered_letter(host):
    host.append("mysite/settings.py", 'QUEUES["CELERY_QUEUES"] = {"inbox": "messages"}')
    processes, handler, command = (block.text for block in read_steps(host).select("pre"))

    host.append("shop/handlers.py", handler)
    for line in processes.replace("YOUR_APP", "mysite").splitlines():
        host.start(*line.split())
    wait_until(lambda: host.query("TABLE wh_service_instances"), "the worker has started")
    assert read_steps(host).select("#step-worker .chip")

    host.run(*shlex.split(command)[1:])
    wait_until(lambda: host.query("TABLE wh_dead_letters"), "the message has failed")
    [(letter_id,)] = host.query("SELECT dead_letter_id FROM wh_dead_letters")
    host.evaluate(f'sign_in().post("/dead-letters/letters/{letter_id}/recover")')

    recovered = [(RecoveryStatus.RECOVERED,)]
    wait_until(lambda: host.query("SELECT recovery_status FROM wh_dead_letters") == recovered, "it is recovered")


def test_project_with_a_celery_source_gets_the_clients_check(host):
    host.evaluate("from deadletters.models import RemoteSource; RemoteSource.objects.create(name='billing')")

    assert "deadletters.client check" in read_steps(host).select_one("#step-failure pre").text
