"""The stored facts and the ranges of many sites, without any database."""

import random
from itertools import pairwise

import pytest
from msgspec.structs import replace

import crdtsync.hub
from crdtsync.hub.connectors.sequences import Limit, Sequence
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.descriptions.facts import DESCRIBED, Facts, Index, encode
from crdtsync.hub.rules.ids.ranges.allotter import allot, unused_spare
from crdtsync.hub.rules.ids.ranges.claims import Claims
from crdtsync.hub.rules.ids.ranges.counters import Counter
from crdtsync.hub.rules.ids.ranges.division import INTEGER_MAX, Claim, Division
from crdtsync.hub.rules.migrations.holds import Holds, store_holds
from crdtsync.hub.schema.publisher import forget_former_systems
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import MustWait


@pytest.fixture
def store():
    with crdtsync.open(None) as node:
        found = State(node)
        found.hub_node = "leeds"
        yield found


def file_with(*names):
    return crdtsync.hub.parse(
        "".join(f'[systems.{n}]\ntype = "sqlite"\npath = "{n}"\nnodes = ["{n}"]\n' for n in names)
    )


def test_a_large_fact_is_stored_in_pieces_that_go_with_it(store):
    facts, large = Facts(store, "office"), random.Random(1).randbytes(1_500_000)
    facts.put("objects", large)
    assert facts.get("objects") == large
    store.rows.delete(f"{facts.prefix}objects/2")
    assert facts.get("objects") is None
    facts.put("objects", b"small")
    forget_former_systems(file_with("office"), store)
    assert list(store.bucket.keys(DESCRIBED)) == [f"{facts.prefix}objects"]
    forget_former_systems(file_with("leeds"), store)
    assert not list(store.bucket.keys(DESCRIBED))


def test_a_copy_follows_no_description_that_is_half_new_or_behind_a_migration(store):
    facts, description = Facts(store, "office"), Description(file_with("office"), store, "office")
    with pytest.raises(MustWait):
        description.pin()
    facts.put("tables", encode([TableDefinition("orders", ())]))
    facts.put_index(Index({"tables": facts.digest("tables")}))
    description.pin()
    assert description.tables() == [TableDefinition("orders", ())]
    facts.put("tables", encode([]))
    with pytest.raises(MustWait):
        description.tables()
    facts.put_index(Index({"tables": facts.digest("tables")}))
    description.forget()
    assert description.tables() == []
    store_holds(store, "office", Holds(looks=1))
    with pytest.raises(MustWait):
        description.forget()


def test_250_sites_get_ranges_of_an_integer_and_then_different_spare_ones():
    sites, claims, labels = [f"site{number}" for number in range(250)], Claims(None), ("orders.id",)
    config = file_with("office", *sites)
    counter = Counter(Sequence("s", "", 1, 1, 1, 1, INTEGER_MAX), labels, (), (Limit(INTEGER_MAX, ""),))
    claims.put(labels, "office", Claim(0, 5000, INTEGER_MAX))
    for site in sites:
        allot(config, claims, "office", [site], [counter])
    found = claims.of(labels)
    spans = sorted(map(Division(0, found, config.systems).span, found.values()))
    assert len(spans) == 251 and spans[0] == (0, 1_000_000_000)
    assert all(one.end == other.base for one, other in pairwise(spans))
    assert min(span.end - span.base for span in spans) >= 3_000_000
    for site in sites[:2]:
        claims.put(labels, site, replace(found[site], reached=Division(0, found, sites).span(found[site]).at(0.6)))
    allot(config, claims, "office", sites, [counter])
    spares = {spare.base for site in sites if (spare := unused_spare(claims.of(labels), site))}
    assert len(spares) == 2 and spares.isdisjoint(span.base for span in spans)
