"""Record the heartbeats of the workers that capture failures."""

from typing import Any
from uuid import UUID

from django.db.models.functions import Now

from deadletters.models import SourceWorker


def save_heartbeat(source: str, *, worker_id: UUID, **status: Any) -> None:
    """Create or update a worker's row. `status` holds the fields of `SourceWorker` that a worker reports."""
    values = {**status, "last_seen_at": Now()}
    SourceWorker.objects.update_or_create(source=source, worker_id=worker_id, defaults=values)
