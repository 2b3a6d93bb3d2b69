"""Keep the results of the tasks that run in the prefork pool while the worker loses its broker."""

from typing import Any

from celery.concurrency.asynpool import AsynPool


class JobKeepingPool(AsynPool):  # type: ignore[misc]
    """Celery's prefork pool, changed to keep track of its running jobs when the broker connection is lost.

    Celery calls `flush` after losing the connection. Up to Celery 5.6.2, `flush` also forgets the running jobs, so the
    worker never learns that such a job has finished or that its process has crashed.
    """

    def create_result_handler(self, **kwargs: Any) -> Any:
        handler = super().create_result_handler(**kwargs)
        self.jobs_by_id = handler.cache
        return handler

    def flush(self) -> None:
        jobs = dict(self.jobs_by_id)
        try:
            super().flush()
        finally:
            # Restore only the running jobs. A job that has not started is unacknowledged, so the broker redelivers it.
            self.jobs_by_id.update({key: job for key, job in jobs.items() if job.accepted() and not job.ready()})
