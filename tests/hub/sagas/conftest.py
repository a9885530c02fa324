from contextlib import ExitStack

import pytest

from tests.hub.sagas.services import Services
from tests.hub.sagas.site import Site


@pytest.fixture(scope="module")
def running_services():
    services = Services()
    yield services
    for each in services:
        each.close()


@pytest.fixture
def services(running_services):
    for each in running_services:
        each.reset()
    yield running_services
    assert [text for each in running_services for text in each.misuses] == []


@pytest.fixture
def site(tmp_path, services):
    with ExitStack() as cleanup:
        yield Site(tmp_path, services, cleanup)
