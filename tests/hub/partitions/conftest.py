from tests.hub.ordering.conftest import database  # noqa: F401
from tests.hub.scripted import scripts, stages  # noqa: F401
