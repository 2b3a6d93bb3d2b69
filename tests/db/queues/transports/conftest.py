import pytest

from queues import circuits
from queues.transports.kombu import close_all


@pytest.fixture(autouse=True)
def reset_publishing_state():
    circuits.reset()
    yield
    circuits.reset()
    close_all()
