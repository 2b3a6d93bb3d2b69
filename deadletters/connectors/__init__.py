"""Connectors import dead letters from other systems and redeliver them. See `docs/reference/connectors.md`."""

from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.redelivery import Redelivery
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.connectors.base import Batch, Connector, ConnectorError, ImportedMessage, Receipt, SourceKind

__all__ = [
    "TOKEN_HEADER",
    "Batch",
    "Connector",
    "ConnectorError",
    "ImportedMessage",
    "LetterWarning",
    "Receipt",
    "Redelivery",
    "SourceKind",
    "WarningCode",
]
