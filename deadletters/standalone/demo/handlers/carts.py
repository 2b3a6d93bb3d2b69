"""The demo shop's scheduled handler. Its message type is declared, so a payload that does not fit is refused."""

from dataclasses import dataclass
from datetime import timedelta

from queues import Message, MessageType, handles
from queues.logs import get_logger

log = get_logger(__name__)


@dataclass
class ClearCarts:
    older_than: timedelta


CLEAR_CARTS = MessageType("shop.ClearCarts", ClearCarts)


@handles(CLEAR_CARTS)
def clear_carts(message: Message[ClearCarts]) -> None:
    """Pretend to delete the abandoned shopping carts."""
    log.debug("carts_cleared", days=message.payload.older_than.days)
