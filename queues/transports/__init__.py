"""Exchange messages with brokers: publish the outbox's messages, and read messages for the inbox.

For publishing, start at `base.Transport`, the interface that `kombu` and `inbox` implement. `routes` chooses
the transport for a message's destination, and `cloudevents` builds the headers and body. To add a transport, implement
that interface and list the class in `queues.conf.TRANSPORTS`, as for `deadletters.contrib.kafka`.

For receiving, `consumers` reads from a broker's queue, and `incoming` converts each message for the inbox.
"""
