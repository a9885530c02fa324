"""What operators see of placement: `crdtsync buckets`, status, digest, doctor, metrics and the HTTP API."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.cli.placement_report import EDGES_SHOWN, edges
from crdtsync.client.admin import AdminClient
from crdtsync.errors import BadRequest, ConfigError, Denied
from crdtsync.service.buckets import changed
from crdtsync.testing import Cluster
from crdtsync.web.metrics import samples
from crdtsync.web.metrics.collector import NodeCollector
from tests.access.conftest import Secured
from tests.cli.running import Done, call
from tests.client.split import Split
from tests.system.integration.waiting import until
from tests.web.serving import served

HUB = """
[entities.product.fields]
title = "lww"

[systems.erp]
type = "sqlite"
path = "erp.db"

[[flows]]
system = "erp"
entity = "product"
direction = "in"
resource = "products"
key = "sku"
"""


@pytest.fixture
def split() -> Iterator[Split]:
    with ExitStack() as stack:
        members = Split(stack, a=["catalog", "north*"], b=["catalog", "east*"])
        members.serve(admin="127.0.0.1:0")
        yield members


def at(split: Split, name: str, *arguments: str) -> Done:
    return call(*arguments, "--node", split.servers[name].admin_address)


@pytest.mark.long
def test_operator_moves_buckets(split: Split) -> None:
    assert at(split, "a", "incr", "n", "--bucket", "east-1").code == 0
    refused = at(split, "b", "buckets", "drop", "east*")
    assert (refused.code, "force" in refused.err) == (2, True)
    assert at(split, "a", "buckets", "add", "east*").out == "a holds: catalog, east*, north*\n"
    split.settle()
    assert at(split, "b", "buckets", "drop", "east*").out == "b holds: catalog\n"
    assert split["a"].bucket("east-1").get("n") == 1
    split["a"].bucket("north-1").gcounter("n").increment()
    assert at(split, "a", "buckets", "set", "catalog", "east*", "--force").out == "a holds: catalog, east*\n"
    split.settle()
    shown = json.loads(at(split, "b", "buckets", "show", "--output", "json").out)
    assert shown["patterns"] == {"catalog": ["a", "b"], "east*": ["a"]}
    assert "! north-1 lost its last holder, a." in at(split, "b", "status").out


def test_change_continues_after_the_wait_runs_out(split: Split) -> None:
    split.isolate("a")
    done = at(split, "a", "buckets", "add", "east*", "--wait", "0.01")
    assert done.code == 3
    assert "a is still copying east*" in done.err and "waiting for b" in done.err and "The change continues" in done.err
    split.heal()
    split.settle()
    assert split["a"].bucket("east-1").get("n") is None


def test_too_few_holders_are_reported_everywhere(split: Split) -> None:
    split["a"].bucket("north-1").gcounter("n").increment()
    warning = "! north* is held only by a; holders_min is 2."
    status = at(split, "a", "status").out
    assert warning in status and "HOLDERS" in status
    assert warning in at(split, "b", "buckets", "show").out
    assert "north* has 1 of 2 holders: a." in at(split, "a", "doctor").out
    assert list(samples.under_replicated(split["a"].status())) == [((), 2.0)]


def test_digest_compares_a_bucket_only_between_its_holders(split: Split) -> None:
    nodes = [word for server in split.servers.values() for word in ("--node", server.address)]
    split["a"].bucket("north-1").gcounter("n").increment()
    assert call("digest", *nodes).code == 0
    split.isolate("a")
    split["a"].bucket("catalog").gcounter("n").increment()
    assert call("digest", *nodes).code == 1
    split.heal()
    until(lambda: call("digest", *nodes).code == 0, what="equal digests")


def test_export_and_import_go_to_the_holders(split: Split, tmp_path: Path) -> None:
    split["b"].bucket("east-1").lwwregister("k").set("v")
    file = str(tmp_path / "dump.ndjson")
    assert at(split, "a", "export", "--to", file, "--bucket", "east-1").code == 0
    assert at(split, "b", "import", file, "--bucket", "north-1").code == 0
    assert split["a"].bucket("north-1").get("k") == "v"
    missing = at(split, "a", "export", "--to", str(tmp_path / "none.ndjson"), "--bucket", "south")
    assert (missing.code, "does not hold bucket 'south'" in missing.err) == (1, True)


@pytest.mark.long
def test_http_error_names_the_holders(split: Split) -> None:
    with served(split["a"]) as http:
        for path in ("keys", "keys/n", "changes"):
            response = http.get(path, params={"bucket": "east-1"})
            assert (response.status_code, response.json()["error"]["holders"]) == (421, ["b"]), path
        assert http.delete("keys/n", params={"bucket": "east-1"}).status_code == 421


def test_last_holder_leaves_only_by_force(split: Split) -> None:
    split["a"].bucket("north-1").gcounter("n").increment()
    assert (at(split, "a", "leave").code, split["a"].state) == (2, "member")
    assert (at(split, "a", "leave", "--force").code, split["a"].state) == (0, "left")


def test_changing_buckets_needs_permission_and_is_audited() -> None:
    with ExitStack() as stack:
        secured = Secured(stack)
        with pytest.raises(Denied, match=r"cluster\.admin"):
            AdminClient(secured.client("mon", "monitor")).change_buckets(["a*"], ["*"], False)
        assert AdminClient(secured.client("root", "admin")).change_buckets(["a*"], ["*"], False) == ["a*"]
        assert ("root", "cluster.buckets", "-* +a*", "ok") in secured.log()


def test_hub_does_not_start_without_its_buckets(tmp_path: Path) -> None:
    config = crdtsync.hub.parse(HUB, tmp_path / "hub.toml")
    needs = "The hub needs the buckets 'default' and '~hub'"
    with crdtsync.open(None, buckets=["default"]) as node, pytest.raises(ConfigError, match=needs):
        crdtsync.hub.run(node, config)


def test_patterns_are_added_and_dropped() -> None:
    assert changed(["a", "b-1", "b-2"], ["c*", "c-1"], ["b*"]) == ("a", "c*")
    assert changed(["*"], ["a"], ["*"]) == ("a",)
    for drop, text in (("b-1", "as part of 'b\\*'"), ("c", "does not hold 'c'")):
        with pytest.raises(BadRequest, match=text):
            changed(["b*"], [], [drop])
    with pytest.raises(ConfigError, match="a\\*b"):
        changed(["b*"], ["a*b"], [])


def test_edge_nodes_are_listed_offline_first_and_counted_without_their_names() -> None:
    leases = {"nodes": {f"till-{n}": {"online": n > 0, "expires_in": 3.0, "buckets": ["catalog"]} for n in range(30)}}
    report = list(edges({"edges": leases}))
    assert report[0].endswith("30 with a lease, 29 online")
    assert report[2].split() == ["till-0", "offline", "3.0", "s", "catalog", "-"]
    assert len(report) == EDGES_SHOWN + 3
    assert dict(samples.edges({"edges": leases})) == {("online",): 29.0, ("offline",): 1.0}


@pytest.mark.long
def test_server_and_edge_node_report_on_each_other() -> None:
    with Cluster(1) as cluster, ExitStack() as stack:
        edge = cluster.add_edge("till", ["catalog"])
        server, till = (
            ("--node", stack.enter_context(crdtsync.serve(node, admin="127.0.0.1:0", stop_grace=0.1)).admin_address)
            for node in cluster
        )
        assert "1 with a lease, 1 online" in call("status", *server).out
        assert "has leases of 1 edge nodes" in call("doctor", *server).out
        assert "online with node0" in call("status", *till).out
        assert "The edge node till is online" in call("doctor", *till).out
        assert call("buckets", "add", "stock", *till).out == "till holds: catalog, stock\n"
        assert call("incr", "n", "--bucket", "stock", *till).code == 0
        assert "does not hold bucket 'default'" in call("get", "n", *till).err
        assert call("buckets", "drop", "stock", *till).out == "till holds: catalog\n"
        assert cluster[0].bucket("stock").get("n") == 1
        for node, online in ((cluster[0], 1.0), (edge, 0.0)):
            [family] = (each for each in NodeCollector(node).collect() if each.name == "crdtsync_edges")
            assert {sample.labels["state"]: sample.value for sample in family.samples}["online"] == online
