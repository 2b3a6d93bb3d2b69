import pytest

from tests.support.connectors import MemoryConnector, configure_memory_connector


@pytest.fixture
def memory(db, settings) -> MemoryConnector:
    return configure_memory_connector(settings)
