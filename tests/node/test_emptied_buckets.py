"""Buckets that have been emptied do not count towards `buckets_max`."""

from __future__ import annotations

import pytest

import crdtsync
from crdtsync.errors import ValueTooLarge, WaitTimeout
from tests.node.test_edge import NOBODY, SERVER, Site, site
from tests.system.integration.waiting import until

__all__ = ["site"]


def use_and_empty(node: crdtsync.Node, days: range) -> None:
    for day in days:
        node.bucket(f"day-{day}").pncounter("sold").increment()
        node.bucket(f"day-{day}").delete("sold")


@pytest.mark.long
def test_a_cluster_goes_on_with_new_buckets(site: Site) -> None:
    server = site.server(buckets_max=2)
    use_and_empty(server, range(7))
    till = site.edge(buckets_max=2)
    for name in ("a", "b"):
        till.bucket(name).pncounter("sold").increment()
    assert till.sync_now().blocked == {}
    with pytest.raises(ValueTooLarge, match="2 buckets"):
        server.bucket("c").pncounter("sold").increment()
    other = site.edge("other", buckets=["c"])
    other.bucket("c").pncounter("sold").increment()
    until(lambda: "c" in other.status()["edge"]["blocked"], what="the server has refused the bucket")
    assert site.open("joiner", listen=NOBODY, join=SERVER, buckets_max=2).buckets() == server.buckets()


def test_their_names_are_limited_too() -> None:
    with crdtsync.open(None, buckets_max=1) as node:
        use_and_empty(node, range(16))
        with pytest.raises(ValueTooLarge, match="emptied"):
            use_and_empty(node, range(16, 17))


@pytest.mark.long
def test_sync_now_gives_up_on_a_bucket_that_the_server_refuses(site: Site) -> None:
    site.server(buckets_max=1).bucket("a").pncounter("sold").increment()
    till = site.edge(buckets=["b"], join_timeout=2.0)
    till.bucket("b").pncounter("sold").increment()
    with pytest.raises(WaitTimeout, match=r"b: .* reports: .*bucket"):
        till.sync_now()
    assert till.unsent("b") == ["sold"]
