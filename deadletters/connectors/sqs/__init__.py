"""The Amazon SQS connector. See `docs/how-to/sqs.md`."""

from deadletters.connectors.sqs.connector import SQSConnector

__all__ = ["SQSConnector"]
