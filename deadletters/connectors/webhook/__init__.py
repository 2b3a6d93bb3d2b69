"""Recover letters by sending them to a URL, for services that report their failures through the REST API.

The code is in `connector`. See also `docs/how-to/webhook.md`.
"""

from deadletters.connectors.webhook.connector import WebhookConnector

__all__ = ["WebhookConnector"]
