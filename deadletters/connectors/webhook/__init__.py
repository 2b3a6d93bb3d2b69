"""The webhook connector. See `docs/how-to/webhook.md`."""

from deadletters.connectors.webhook.connector import WebhookConnector

__all__ = ["WebhookConnector"]
