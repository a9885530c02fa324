"""The workers' status describes one moment, although copies are completed on another thread."""

import itertools

import pytest

from crdtsync import Config, Node
from crdtsync.daemon.workers.supervisor import Supervisor
from crdtsync.membership.records import Holding
from tests.daemon.workers.test_setup import setup


@pytest.mark.parametrize("reads_before_copied", range(8))
def test_a_settled_status_shows_no_partition_as_copying(tmp_path, monkeypatch, reads_before_copied):
    workers = setup(tmp_path, 2)
    wanted = ("*", *sorted(itertools.chain(*workers.partitions)))
    copying, copied = Holding(wanted, ready=("*",)), Holding(wanted, ready=wanted)
    holdings = itertools.chain([copying] * reads_before_copied, itertools.repeat(copied))
    with Node(tmp_path / "d", Config(listen="127.0.0.1:0")) as node, Supervisor(node, workers) as supervisor:
        monkeypatch.setattr(supervisor, "_holding", lambda number: next(holdings))
        for _ in range(reads_before_copied + 1):
            supervisor._try_step()
            if supervisor.status()["settled"]:
                break
        status = supervisor.status()
    assert status["settled"]
    assert [(worker["partitions"], worker["copying"]) for worker in status["each"]] == [([0, 1], [])]
