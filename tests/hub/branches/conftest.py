from contextlib import ExitStack

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from tests.hub.branches.chain import Chain
from tests.hub.clock import clock


@pytest.fixture
def clusters():
    """Its clusters end after the hubs."""
    with clock.made_virtual(), ExitStack() as stack:
        yield stack


@pytest.fixture
def chain(clusters, hub, tmp_path, monkeypatch):
    """`chain("leeds", ...)` starts an office with these branches, which reach each other only in a mesh."""
    write = DeliveryLoop._write

    def start(*branches, is_mesh=False, **options):
        names = ["office", *branches]
        skews, spokes = dict.fromkeys(names, clock.skew), [] if is_mesh else branches
        cluster = clusters.enter_context(SimulatedCluster(clock.virtual, names, skews=skews, spokes=spokes))
        started = Chain(tmp_path, cluster, hub, **options)

        def write_and_look(loop, batch):
            write(loop, batch)
            started.look(loop._worker.system)

        monkeypatch.setattr(DeliveryLoop, "_write", write_and_look)
        return started

    return start
