"""Import failed messages from RabbitMQ's dead-letter queues, and send them again. See `docs/how-to/rabbitmq.md`.

Start with `connector`. It takes messages through a `session`, and publishes them with `sender`. `conversion` uses
`headers` to find out where and why a message failed. `wire` preserves the exact encoding of a message's properties.

Terms:
    Quorum queue: RabbitMQ's replicated queue type. It counts how often a message is returned unacknowledged, and
        discards the message at the queue's *delivery limit*.
    Default exchange: The nameless exchange that delivers a message to the queue whose name is the routing key.
    CC, BCC: Headers with additional routing keys. RabbitMQ removes BCC before delivery.
    x-death: The header in which RabbitMQ lists the queues that have dead-lettered a message, newest first.
    Delay queue: A queue without consumers, in which a message waits for a retry until it expires.
"""

from deadletters.contrib.rabbitmq.connector import RabbitMQConnector

__all__ = ["RabbitMQConnector"]
