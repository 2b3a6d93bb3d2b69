"""Connectors import dead letters from other systems and redeliver them. See `docs/reference/connectors.md`."""

from deadletters.connectors.base import (
    TOKEN_HEADER,
    Batch,
    Connector,
    ConnectorError,
    ImportedMessage,
    Receipt,
    Redelivery,
    SourceKind,
)

__all__ = [
    "TOKEN_HEADER",
    "Batch",
    "Connector",
    "ConnectorError",
    "ImportedMessage",
    "Receipt",
    "Redelivery",
    "SourceKind",
]
