"""A database of an earlier version is upgraded, and Deadletters is removed without a trace."""

import pytest

from tests.support.host_project import dump_schema, read_guide_block

pytestmark = pytest.mark.slow

BEAT = 'INSTALLED_APPS += ["django_celery_beat"]'


def test_removal_restores_the_schema_permissions_and_schedule(new_host):
    def read_state():
        tables = ["auth_group", "auth_group_permissions", "auth_permission", "django_content_type", "django_migrations"]
        tables += ["django_celery_beat_periodictask", "django_celery_beat_intervalschedule"]
        return dump_schema(new_host.database).splitlines(), [sorted(new_host.query(f"TABLE {name}")) for name in tables]

    new_host.append("mysite/settings.py", BEAT)
    new_host.append("without.py", "from mysite.settings import *")
    new_host.append("without.py", "INSTALLED_APPS.remove('queues'), INSTALLED_APPS.remove('deadletters')")
    new_host.manage("migrate", "--settings=without", "--skip-checks")
    new_host.evaluate("""
        from django.contrib.auth.models import Group, Permission
        from django_celery_beat.models import IntervalSchedule, PeriodicTask

        Group.objects.create(name="Deadletters Viewers")
        Group.objects.create(name="Support").permissions.add(Permission.objects.first())
        interval = IntervalSchedule.objects.create(every=60, period="seconds")
        PeriodicTask.objects.create(name="report", task="shop.report", interval=interval)
    """)
    new_host.query("CREATE FUNCTION deadletters_weekly_report() RETURNS int RETURN 1")
    before = read_state()
    new_host.manage("migrate")
    new_host.evaluate("""
        from django.contrib.auth.models import Group, Permission
        from django.core.management import call_command
        from queues import send

        Group.objects.get(name="Support").permissions.add(Permission.objects.get(codename="triage"))
        send("shop.ChargeCard", {}, stream="order-1")
    """)
    new_host.query("SELECT move_to_dead_letters(NULL, 'wh_inbox', message_id, 2, 'no', NULL, 'b') FROM wh_inbox")

    assert "queues.W010" not in new_host.run_guide("Unapply the migrations", "uninstall.md")
    new_host.query(read_guide_block("Drop the extension", "uninstall.md"))

    assert read_state() == before
