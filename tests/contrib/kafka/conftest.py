from tests.system.connectors.conftest import celery as celery
from tests.system.connectors.conftest import connect as connect
from tests.system.connectors.conftest import kafka as kafka
from tests.system.connectors.conftest import kafka_mock as kafka_mock
from tests.system.connectors.conftest import lea as lea
