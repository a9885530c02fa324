import pytest

from crdtsync.devtools.hub_sim.systems import Network
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from tests.hub.losses.site import Site


@pytest.fixture
def site(tmp_path):
    time = VirtualTime()
    with Network(tmp_path, time.clock()) as network:
        site = Site(time, network)
        yield site
        site.close()
