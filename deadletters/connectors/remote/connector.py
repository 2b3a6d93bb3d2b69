"""The connector of a source that was added on the Sources page."""

from deadletters.connectors.base import Connector, SourceKind


class RemoteConnector(Connector):
    """Its workers report failures and claim recoveries over HTTP, so it neither fetches nor redelivers."""

    label = "Remote"
    kind = SourceKind.REMOTE_WORKER
    polls = False
    imports_exclusively = False
    sends_receipts = True
