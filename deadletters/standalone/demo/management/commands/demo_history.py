"""`manage.py demo_history`: fill an empty database with a week of demo history."""

from typing import Any

from django.core.management.base import BaseCommand

from deadletters.standalone.demo.celery_queues import create_backlog
from deadletters.standalone.demo.history import create_history
from deadletters.standalone.demo.schedules import create_schedules


class Command(BaseCommand):
    help = "Create a week of incidents, deployments, notes and recovery runs, unless there already are dead letters."

    def handle(self, *args: Any, **options: Any) -> None:
        self.stdout.write(f"Created {create_history():,} dead letters.")
        create_schedules()
        create_backlog()
