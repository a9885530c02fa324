from tests.hub.contract import relayed  # noqa: F401
from tests.hub.servers.mysql import mariadb_server, mariadb_url, mysql_server, mysql_url  # noqa: F401
from tests.hub.servers.opensearch import opensearch_server  # noqa: F401  # here, so that all modules share one server
