from tests.system.connectors.conftest import connect as connect
from tests.system.connectors.conftest import lea as lea
from tests.system.connectors.conftest import sqs as sqs
from tests.system.connectors.conftest import sqs_fifo as sqs_fifo
