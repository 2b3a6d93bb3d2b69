"""Time the unmodified admin of django-celery-results. Arguments: ROWS, a TEXT for the oldest row, and REPEATS.

Prints a JSON object with the milliseconds of each request, under the name of the matching dashboard page.
"""

import json
import sys
from functools import partial

from django.contrib import admin
from django.core.management import call_command
from django.test import Client
from django.urls import path

from tests.bench import peers
from tests.bench.harness import execute, timed

INSERT_RESULTS = """
INSERT INTO django_celery_results_taskresult (
       task_id, task_name, task_args, task_kwargs, status, worker, content_type, content_encoding, result, traceback,
       meta, date_created, date_done)
SELECT md5(n::text), 'shop.tasks.step_' || mod(n, 40), '(' || n || ',)', '{"order": ' || n || '}',
       CASE WHEN mod(n, 5) = 0 THEN 'SUCCESS' ELSE 'FAILURE' END, 'worker-' || mod(n, 4), 'application/json', 'utf-8',
       '{"exc_type": "ConnectionError", "exc_message": ["warehouse-' || mod(n, 13) || ' refused"]}',
       repeat('  File "/srv/shop/tasks.py", line ' || mod(n, 900) || ', in run' || chr(10), 20) || 'ConnectionError',
       '{}', now() - n * interval '2.5 seconds', now() - n * interval '2.5 seconds'
  FROM generate_series(1, %s) n
"""

urlpatterns = []


def main(rows: int, text: str, repeats: int) -> None:
    from django.contrib.auth.models import User
    from django_celery_results.models import TaskResult

    urlpatterns.append(path("admin/", admin.site.urls))
    call_command("migrate", "django_celery_results", verbosity=0)
    execute(INSERT_RESULTS, rows)
    oldest = TaskResult.objects.earliest("date_done")
    TaskResult.objects.filter(pk=oldest.pk).update(task_kwargs=json.dumps({"product": text}))
    execute("VACUUM ANALYZE django_celery_results_taskresult")

    client = Client()
    client.force_login(User.objects.create_superuser("admin"))
    get_list = partial(client.get, "/admin/django_celery_results/taskresult/")
    search = partial(get_list, {"q": text})
    assert get_list().status_code == 200
    assert oldest.task_id in search().text
    cases = {"list": get_list, "search, oldest letter": search}
    print(json.dumps({name: [timed(get) * 1_000 for _ in range(repeats)] for name, get in cases.items()}))


if __name__ == "__main__":
    peers.set_up_django("admin_settings")
    main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
