"""Transports publish outbox messages. To add one, implement `base.Transport` and list it in `conf.TRANSPORTS`."""
