"""The connector for a remote source: a service that was added on the Sources page and reports over HTTP."""

from deadletters.connectors.base import SourceKind
from deadletters.connectors.celery.task_queues import WorkerConnector


class RemoteConnector(WorkerConnector):
    """Represents a remote source to the code that stores letters.

    It neither fetches nor redelivers messages, because the source's workers upload their failures and claim their
    recoveries over HTTP.
    """

    label = "Remote"
    kind = SourceKind.REMOTE_WORKER  # It may change only the letters of its own source.
    polls = False
    imports_exclusively = False  # Several workers can upload at once.
    sends_receipts = True  # The workers confirm each recovery that succeeds.
