from tests.hub.connectors.test_postgres import db  # noqa: F401
