"""The connector of a source that was added on the Sources page."""

from deadletters.connectors.base import Connector


class RemoteConnector(Connector):
    """Its workers report failures and claim recoveries over HTTP, so it neither fetches nor redelivers."""

    label = "Remote"
    polls = False
    imports_exclusively = False
    runs_in_consumers = True
    sends_receipts = True
