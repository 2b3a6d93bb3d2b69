"""The RabbitMQ connector. See `docs/how-to/rabbitmq.md`."""

from deadletters.connectors.rabbitmq.connector import RabbitMQConnector

__all__ = ["RabbitMQConnector"]
