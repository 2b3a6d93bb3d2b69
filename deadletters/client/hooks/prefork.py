"""Keep the results of the tasks that run in the prefork pool while the worker loses its broker."""

from typing import Any

from celery.concurrency.asynpool import AsynPool


class JobKeepingPool(AsynPool):  # type: ignore[misc]
    """Up to Celery 5.6.2, `flush` also forgets the running jobs, and so discards their results and their crashes."""

    def create_result_handler(self, **kwargs: Any) -> Any:
        handler = super().create_result_handler(**kwargs)
        self.jobs_by_id = handler.cache
        return handler

    def flush(self) -> None:
        jobs = dict(self.jobs_by_id)
        try:
            super().flush()
        finally:  # A job that no process has accepted is not acknowledged, so the broker delivers it again.
            self.jobs_by_id.update({key: job for key, job in jobs.items() if job.accepted() and not job.ready()})
