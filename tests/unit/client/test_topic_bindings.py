"""Which routing keys a topic exchange sends to a queue."""

import pytest
from kombu import Exchange, Queue

from deadletters.client.messaging.messages import route


@pytest.mark.parametrize(
    ("binding", "key", "is_routed"),
    [
        ("a.*", "a.b", True),
        ("a.*", "a", False),
        ("a.*", "a.b.c", False),
        ("a.#", "a", True),
        ("a.#", "b.a", False),
        ("#.b.#", "a.b.c.d", True),
        ("#", "", True),
        pytest.param("#.a.#.a.#.b", "a." * 10_000, False, id="backtracking would take hours"),
    ],
)
def test_topic_binding(binding, key, is_routed):
    queue = Queue("mail", Exchange("events", type="topic"), routing_key=binding)

    assert bool(route([queue], "events", key)) == is_routed
