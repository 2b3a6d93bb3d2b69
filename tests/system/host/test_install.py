"""The installation guide, followed in a new Django project."""

import pytest

from queues.conf import DEFAULT_CELERY_QUEUES
from tests.support.host_project import read_guide_block
from tests.support.launcher import wait_until

FAILING_HANDLER = """
from queues import Terminal, handles

@handles("shop.ChargeCard")
def charge(message):
    raise Terminal(ValueError("declined"))
"""


@pytest.mark.slow
def test_documented_settings_serve_the_dashboard(host):
    result = host.evaluate("""
        from django.contrib.staticfiles import finders
        from django.core.checks import run_checks
        from django.test import Client

        client = sign_in()
        page = client.get("/dead-letters/letters/")
        login = Client().get("/dead-letters/letters/", follow=True)
        result = {
            "checks": [message.id for message in run_checks(databases=["default"])],
            "statuses": [page.status_code, login.status_code],
            "policies": [response.get("Content-Security-Policy") for response in (page, login)],
            "htmx_login": Client().get("/dead-letters/", headers={"HX-Request": "true"}).get("HX-Redirect"),
            "script": finders.find("deadletters/js/strings.js"),
        }
    """)

    assert result["checks"] == []
    assert result["statuses"] == [200, 200]
    assert "script-src 'self';" in result["policies"][0]
    assert result["policies"][1] is None  # The login page belongs to the host.
    assert result["htmx_login"].startswith("/admin/login/")
    assert result["script"]


@pytest.mark.slow
def test_admin_keeps_its_own_look(host):
    result = host.evaluate("""
        client = sign_in()
        result = [client.get(url, follow=True).text for url in ("/admin/", "/admin/deadletters/deadletter/")]
    """)

    for html in result:
        assert "Django administration" in html
        assert "deadletters/css/" not in html


@pytest.mark.slow
def test_beat_polls_without_django_celery_beat(host):
    host.append("shop/handlers.py", FAILING_HANDLER)
    host.evaluate("""
        from queues import send
        from queues.workers import wakeups
        from mysite import celery_app

        send("shop.ChargeCard", {})
        wakeups.flush(30)
        with celery_app.connection_for_write() as broker:
            broker.default_channel.queue_purge("inbox")  # Lose the wake-up.
    """)

    host.start_worker_and_beat()

    wait_until(lambda: host.query("SELECT 1 FROM deadletters_failure_groups"), "the failure is grouped")


@pytest.mark.slow
@pytest.mark.parametrize(
    "scheduler", ["celery.beat:PersistentScheduler", "django_celery_beat.schedulers:DatabaseScheduler"]
)
def test_renamed_queues_carry_every_task(host, scheduler):
    host.append("mysite/settings.py", 'INSTALLED_APPS += ["django_celery_beat"]')
    host.manage("migrate")  # Creates the periodic tasks with the default names.
    host.append("mysite/settings.py", read_guide_block("Queue names", "workers.md"))
    host.append("shop/handlers.py", FAILING_HANDLER)
    host.evaluate("from queues import send; send('shop.ChargeCard', {})")
    names = ",".join(f"deadletters.{role}" for role in DEFAULT_CELERY_QUEUES)

    host.start("celery", "-A", "mysite", "worker", "--queues", names)
    host.start("celery", "-A", "mysite", "beat", "--scheduler", scheduler)

    wait_until(lambda: host.query("SELECT 1 FROM deadletters_generations"), "a periodic task has run")
    wait_until(lambda: host.query("SELECT 1 FROM deadletters_failure_groups"), "the failure is grouped")
    assert not host.evaluate(f"""
        from mysite import celery_app

        with celery_app.connection_for_write() as broker:
            result = sum(map(broker.default_channel.queue_purge, {list(DEFAULT_CELERY_QUEUES.values())}))
    """)
