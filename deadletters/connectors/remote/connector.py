"""The connector of a source that was added on the Sources page."""

from deadletters.connectors.base import SourceKind
from deadletters.connectors.celery.task_queues import WorkerConnector


class RemoteConnector(WorkerConnector):
    """Its workers report failures and claim recoveries over HTTP, so it neither fetches nor redelivers."""

    label = "Remote"
    kind = SourceKind.REMOTE_WORKER
    polls = False
    imports_exclusively = False
    sends_receipts = True
