"""A new project follows `docs/how-to/celery.md`, and nothing else, from a failed task to its recovery."""

import pytest

from deadletters.models import RecoveryStatus
from tests.support.host_project import read_guide_block
from tests.support.workers import eventually


@pytest.mark.slow
def test_an_unmodified_task_fails_appears_under_its_subject_and_is_recovered(host):
    for title in ("settings.py", "Subject rule"):
        host.append("mysite/settings.py", read_guide_block(title, "celery.md"))
    host.append("shop/tasks.py", read_guide_block("tasks.py", "celery.md"))
    host.start_worker_and_beat()
    existing_worker = host.start("celery", "-A", "mysite", "worker", "--hostname", "shop")

    host.evaluate("from shop.tasks import charge_order; charge_order.delay(42, 'NOK')")
    eventually(lambda: host.query("SELECT 1 FROM wh_dead_letters"), "the failure is captured")

    existing_worker.terminate()
    existing_worker.wait(120)
    host.append("shop/tasks.py", "RATES['NOK'] = 0.09")
    host.start("celery", "-A", "mysite", "worker", "--hostname", "shop")
    status = host.evaluate(
        """
        from bs4 import BeautifulSoup
        from django.urls import reverse
        from deadletters.models import DeadLetter

        client, letter = sign_in(), DeadLetter.objects.get()
        url = reverse("deadletters:letter_detail", args=[letter.pk])
        list_url = reverse("deadletters:letter_list")
        assert url in client.get(list_url, {"search": "subject:order:42"}, follow=True).text
        assert url not in client.get(list_url, {"search": "subject:order:43"}, follow=True).text
        page = BeautifulSoup(client.get(url).text, "html.parser")
        assert "KeyError: 'NOK'" in page.text
        digest = page.select_one("input[name=digest]")["value"]
        response = client.post(reverse("deadletters:letter_recover", args=[letter.pk]), {"digest": digest})
        result = response.status_code
        """
    )

    assert status in (302, 303)
    recovered = [(RecoveryStatus.RECOVERED,)]
    eventually(lambda: host.query("SELECT recovery_status FROM wh_dead_letters") == recovered, "it is recovered")
