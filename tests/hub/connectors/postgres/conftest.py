"""The tests in this folder share one server."""

from tests.hub.connectors.test_postgres import db  # noqa: F401
from tests.hub.servers.postgres import postgres_dsn, postgres_server  # noqa: F401
