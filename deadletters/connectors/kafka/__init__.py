"""The Kafka connector. See `docs/how-to/kafka.md`."""

from deadletters.connectors.kafka.connector import KafkaConnector

__all__ = ["KafkaConnector"]
