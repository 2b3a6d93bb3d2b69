"""The connector of a source that was added on the Sources page."""

from collections.abc import Collection

from deadletters.connectors.base import Connector, SourceKind
from deadletters.models import SourceWorker


class RemoteConnector(Connector):
    """Its workers report failures and claim recoveries over HTTP, so it neither fetches nor redelivers."""

    label = "Remote"
    kind = SourceKind.REMOTE_WORKER
    polls = False
    imports_exclusively = False
    sends_receipts = True

    def list_queues(self) -> Collection[str]:
        workers = SourceWorker.objects.live().filter(source=self.name)
        return {name for names in workers.values_list("destinations", flat=True) for name in names}

    def find_unconsumed(self, queues: Collection[str]) -> Collection[str]:
        return set(queues) - set(self.list_queues())
