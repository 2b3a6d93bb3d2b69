"""The public way to store failed messages from your own code. See `docs/reference/connectors.md`."""

from deadletters.connectors.importing.storage import store_messages

__all__ = ["store_messages"]
