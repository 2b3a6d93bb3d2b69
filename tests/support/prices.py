"""Failing code that counts as the application's own, as a file below `queues/drainer` does not."""

import logging


def parse_price(message):
    raw, quoted = message.payload["price"], message.payload["password"]
    logging.getLogger("shop").warning("Rejected %s", quoted)
    return float(raw)
