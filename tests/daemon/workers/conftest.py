from tests.hub.ordering.conftest import database  # noqa: F401
from tests.hub.servers.postgres import postgres_server  # noqa: F401
