import pytest

from queues.transports.kombu import close_all


@pytest.fixture(autouse=True)
def close_publishers():
    yield
    close_all()
