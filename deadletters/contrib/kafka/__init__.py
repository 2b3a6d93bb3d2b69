"""Import failed records from Kafka's dead-letter topics, and send them again. See `docs/how-to/kafka.md`.

Start with `connector`. It uses `reader` to fetch records, `headers` to read their errors, and `consumers` to parse the
`topics` option. `transport` publishes records, for the connector and for the outbox's Kafka routes.

Terms:
    Original topic: The topic from which a consumer read the record that failed.
    Replay topic: An extra topic that only one consumer group reads. Recoveries go there, so that the other groups of
        the original topic do not process the record again.
    Tombstone: A record with a null value, which means that its key was deleted.
    Leader epoch: Kafka's counter of the leader changes of a partition.
"""

# The connector needs the dashboard's models, but a project with only the `queues` app can use `transport`.
lazy from deadletters.contrib.kafka.connector import KafkaConnector

__all__ = ["KafkaConnector"]
