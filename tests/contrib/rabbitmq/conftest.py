from tests.system.connectors.conftest import connect as connect
from tests.system.connectors.conftest import lea as lea
from tests.system.connectors.conftest import rabbit as rabbit
from tests.system.connectors.conftest import rabbit_quorum as rabbit_quorum
