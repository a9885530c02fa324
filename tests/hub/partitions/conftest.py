from tests.hub.ordering.conftest import database  # noqa: F401
