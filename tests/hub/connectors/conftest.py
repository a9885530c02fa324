from tests.hub.contract import relayed  # noqa: F401
from tests.hub.servers.opensearch import opensearch_server  # noqa: F401  # here, so that all modules share one server
