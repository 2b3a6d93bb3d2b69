"""Enqueue COUNT tasks that each insert a row, and run a worker of django-tasks-db."""

import sys
from itertools import chain

from django.core.management import call_command
from django.db import connection, transaction

from tests.bench import peers, work

if __name__ == "__main__":
    peers.set_up_django("tasks_db_settings")
    from tests.bench.task_functions import write

    call_command("migrate", "django_tasks_database", verbosity=0)
    with connection.cursor() as cursor:
        cursor.execute("TRUNCATE django_tasks_database_dbtaskresult")
        with transaction.atomic():
            for payload in chain.from_iterable(work.build_backlog(int(sys.argv[1]))):
                write.enqueue(payload)
        cursor.execute("VACUUM ANALYZE django_tasks_database_dbtaskresult")
    call_command("db_worker", "--no-startup-delay", "--no-reload", verbosity=0)
