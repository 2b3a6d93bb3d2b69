"""Connectors import dead letters from other systems and redeliver them. See `docs/reference/connectors.md`.

Start with `base`, the interface that each connector's package implements. `importing` turns a connector's messages into
letters, `transport` hands recovered letters back to their connector, and `receipts` and `refusals` record the
consumer's answer.

Terms:

- Connector: imports letters from another system, such as a Kafka cluster, and sends their recoveries back to it. Its
  name is the source of those letters.
- Recovery token (or token): a secret that a redelivered message carries. The consumer returns it with the outcome,
  which links that outcome to one recovery of one letter.
- Receipt: a consumer's report that it has processed a redelivered message.
- Refusal: a report that a redelivered message could not be sent, or that its consumer discarded it without running it.
- Remote source: a service whose workers report over HTTP. It is a database row, not an entry of the CONNECTORS setting.
- Route: the facts that decide to which queue a letter is redelivered. See `base.Route`.

The functions in `__all__` are imported lazily, because they need Django's models, and a connector's module must be
importable before Django is set up.
"""

from deadletters.common.exceptions import NotReady, PublishUnconfirmed
from deadletters.common.failures.failure import Failure, Subject
from deadletters.common.failures.reasons import FailureReason
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.redelivery import Redelivery
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.connectors.base import (
    Batch,
    Connector,
    ConnectorError,
    ImportedMessage,
    OriginalMessage,
    RawRecord,
    Receipt,
    SourceKind,
)
from queues.core.outcomes import Terminal
lazy from deadletters.connectors.importing.storage import store_messages
lazy from deadletters.connectors.receipts import confirm_recovery
lazy from deadletters.connectors.registry import get_connector

__all__ = [
    "TOKEN_HEADER",
    "Batch",
    "Connector",
    "ConnectorError",
    "Failure",
    "FailureReason",
    "ImportedMessage",
    "LetterWarning",
    "NotReady",
    "OriginalMessage",
    "PublishUnconfirmed",
    "RawRecord",
    "Receipt",
    "Redelivery",
    "SourceKind",
    "Subject",
    "Terminal",
    "WarningCode",
    "confirm_recovery",
    "get_connector",
    "store_messages",
]
