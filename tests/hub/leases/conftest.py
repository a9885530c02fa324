from tests.hub.servers.etcd import etcd  # noqa: F401
from tests.hub.servers.mysql import mariadb_server, mariadb_url, mysql_server, mysql_url  # noqa: F401
from tests.hub.servers.postgres import postgres_dsn, postgres_server  # noqa: F401
