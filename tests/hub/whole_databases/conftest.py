"""The tests in this folder share their servers."""

from tests.hub.servers.postgres import postgres_dsn, postgres_server  # noqa: F401
