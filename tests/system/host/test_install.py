"""The installation guide, followed in a new Django project."""

import pytest

from tests.support.launcher import wait_until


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
            "script": finders.find("deadletters/js/app.js"),
        }
    """)

    assert result["checks"] == []
    assert result["statuses"] == [200, 200]
    assert "script-src 'self';" in result["policies"][0]
    assert result["policies"][1] is None  # The login page belongs to the host.
    assert result["htmx_login"].startswith("/admin/login/")
    assert result["script"]


@pytest.mark.slow
def test_beat_polls_without_django_celery_beat(host):
    host.append(
        "shop/handlers.py",
        """
        from queues import Terminal, handles

        @handles("shop.ChargeCard")
        def charge(message):
            raise Terminal(ValueError("declined"))
        """,
    )
    host.evaluate("""
        from queues import send, wakeups
        from mysite import celery_app

        send("shop.ChargeCard", {})
        wakeups.flush(30)
        with celery_app.connection_for_write() as broker:
            broker.default_channel.queue_purge("inbox")  # Lose the wake-up.
    """)

    host.start_worker_and_beat()

    wait_until(lambda: host.query("SELECT 1 FROM deadletters_failure_groups"), "the failure is grouped")
