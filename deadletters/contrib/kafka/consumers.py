"""Parse the Kafka connector's `topics` option, which lists the consumers that write to each dead-letter topic.

For example:

    {"orders-dlt": [{"group": "billing", "topic": "orders", "replay_topic": "orders-billing-replay"}]}

Here, the consumer group "billing" reads "orders" and writes its failures to "orders-dlt". Recoveries are sent to the
replay topic, which only that group reads. With `"use_original_topic": True` instead, they are sent to "orders".
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

_TOPIC_NAME = re.compile(r"[\w.-]{1,249}", re.ASCII)  # Kafka's rule for names, such as "shop.orders-dlt".


class ListedConsumer(NamedTuple):
    """One entry of the `topics` option: a consumer group and the topic that it reads.

    Attributes:
        destination: The topic to which the group's letters are sent on recovery. This is its replay topic, or the
            original `topic` if the entry sets `use_original_topic`.
    """

    group: str
    topic: str
    destination: str

    @property
    def uses_original_topic(self) -> bool:
        return self.destination == self.topic


def parse_topics(topics: object) -> dict[str, list[ListedConsumer]]:
    """Validate the `topics` option, and return `{dead-letter topic: consumers}`. Raises ValueError if it is invalid."""
    if not (
        isinstance(topics, Mapping)
        and topics
        and all(is_topic_name(name) and isinstance(entries, list | tuple) for name, entries in topics.items())
    ):
        raise ValueError('topics must map dead-letter topics to lists of consumers, as in {"orders-dlt": []}.')
    # `dict.fromkeys` drops repeated entries.
    parsed = {name: list(dict.fromkeys(map(_parse_consumer, entries))) for name, entries in topics.items()}

    consumers = [consumer for entries in parsed.values() for consumer in entries]
    original_topics = {consumer.topic for consumer in consumers}
    for consumer in consumers:
        if consumer.destination in parsed:
            raise ValueError(f'Letters cannot be sent to "{consumer.destination}", which is a dead-letter topic.')
        reader_groups = {listed.group for listed in consumers if listed.destination == consumer.destination}
        is_exclusive = len(reader_groups) == 1 and consumer.destination not in original_topics
        if not consumer.uses_original_topic and not is_exclusive:
            raise ValueError(
                f'The replay topic "{consumer.destination}" must have one group, and must not be an original topic.'
            )
    return parsed


def _parse_consumer(entry: object) -> ListedConsumer:
    match entry:
        case {"group": str(group), "topic": str(topic), **routing} if group and is_topic_name(topic):
            replay_topic = routing.get("replay_topic")
            if routing == {"use_original_topic": True}:
                return ListedConsumer(group, topic, topic)
            if replay_topic == topic:
                raise ValueError(
                    f'The replay topic of "{topic}" must be another topic. To send letters to every consumer group '
                    f'of "{topic}", set use_original_topic instead.'
                )
            if len(routing) == 1 and is_topic_name(replay_topic):
                return ListedConsumer(group, topic, str(replay_topic))
    raise ValueError("A consumer in topics needs a group, a topic, and either a replay_topic or use_original_topic.")


def is_topic_name(name: object) -> bool:
    return isinstance(name, str) and bool(_TOPIC_NAME.fullmatch(name))
