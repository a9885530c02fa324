"""A member holds a bucket that starts with ~partition- only if it names it, and otherwise still holds everything."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import crdtsync
import crdtsync.backup
from crdtsync import Node
from crdtsync.errors import BucketNotHeld, CertificateError, LastHolder
from tests.node.test_holdings import calls_on, outcomes
from tests.security.support import DEADLINE, node_pair, write
from tests.security.support import open_node as open_member
from tests.system.integration.waiting import until

P0, P1 = "~partition-default-0", "~partition-default-1"


def test_a_single_node_names_partitions_and_keeps_them(open_node: Callable[..., Node], tmp_path: Path) -> None:
    node = open_node()
    reads, writes = calls_on(node, P0)
    assert outcomes(reads) == outcomes(writes) == {"BucketNotHeld"}
    assert (node.holders(P0), node.holders("other")) == ((), (node.name,))

    node.set_buckets(["*", P0, P1])
    assert outcomes(writes) == outcomes(reads) == {"ok"}
    assert node.holders(P0) == (node.name,)
    node.set_buckets(["*", P0])
    with pytest.raises(BucketNotHeld):
        node.bucket(P1).pncounter("n").increment()
    with pytest.raises(LastHolder):
        node.set_buckets(["*"])
    assert node.local.holdings.all and not node.backup(tmp_path / "backup").holds
    total = reads["counter"]()
    node.close()

    crdtsync.backup.restore([tmp_path / "backup"], tmp_path / "restored")
    for again in (open_node(buckets=["*"]), open_node("restored", new_cluster=True)):
        assert again.bucket(P0).pncounter("n").value == total


@pytest.mark.long
def test_a_worker_uses_its_nodes_certificate_and_clients_find_its_buckets(tmp_path: Path) -> None:
    ours, theirs = write(tmp_path / "a", node_pair("a")), write(tmp_path / "b", node_pair("b"))
    tls = {"tls_ca": ours.tls_ca, "tls_cert": ours.tls_cert, "tls_key": ours.tls_key}
    with (
        open_member(ours) as a,
        open_member(ours, name="a~worker-2", join=a.address, buckets=[P0]) as worker,
        crdtsync.serve(a) as server,
        crdtsync.serve(worker),
    ):
        until(lambda: a.holders(P0) == ("a~worker-2",), what="a knows the holder")
        until(lambda: a.bucket("~crdtsync-nodes").get(worker.name), what="a knows the worker's address")
        with crdtsync.connect(server.address, **tls) as client:
            client.bucket(P0).pncounter("n").increment(3)
            a.wait_for(client.token(), timeout=DEADLINE)
            client.watch(bucket=None).close()
        assert worker.bucket(P0).pncounter("n").value == 3 and P0 not in a.buckets()
        worker.answer("who", lambda caller, request: caller.encode())
        a.answer("who", lambda caller, request: caller.encode())
        assert a.call(worker.name, "who", b"", timeout=DEADLINE) == b"a"
        assert worker.call("a", "who", b"", timeout=DEADLINE) == b"a~worker-2"

        with pytest.raises(CertificateError):
            open_member(theirs, name="a~worker-3", join=a.address)
        with pytest.raises(CertificateError, match="name of a worker"):
            node_pair("a~worker-3")
