"""The body of a typical mail task, which logs an error instead of raising it.

This module must not import Django, because workers without Django use it.
"""

import logging
import smtplib

log = logging.getLogger(__name__)


def send_receipt(port: int, recipient: str) -> None:
    try:
        with smtplib.SMTP("127.0.0.1", port, local_hostname="localhost", timeout=600) as server:
            server.sendmail("shop@shop.example", recipient, f"To: {recipient}\n\nThank you for your order.")
    except OSError:
        log.exception("The receipt for %s was not sent", recipient)
