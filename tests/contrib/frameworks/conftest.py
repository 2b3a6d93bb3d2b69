from tests.system.connectors.conftest import connect as connect
from tests.system.connectors.conftest import kafka_mock as kafka_mock
from tests.system.connectors.conftest import lea as lea
from tests.system.connectors.conftest import rabbit as rabbit
from tests.system.connectors.conftest import rabbit_quorum as rabbit_quorum
from tests.system.connectors.conftest import sqs as sqs
from tests.system.connectors.conftest import sqs_fifo as sqs_fifo
