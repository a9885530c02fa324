"""The pair table: its blocks mean what single pairs mean, and a look-up reads only the rows that it needs."""

import math
import random
from contextlib import ExitStack, closing

import pytest

from crdtsync.hub import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.rules.ids import blocks
from crdtsync.hub.rules.ids.blocks import PAIRS_MIN
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.pairs import HAS_BLOCKS, ID_MAX, SET_UP, Pair, Pairs, PairTable
from tests.hub.helpers import ready
from tests.hub.ids.databases import hub_file, until_names


@pytest.fixture
def pairs_in(office):
    """Returns the connector of a database, and the pairs of its customers in the table of a system's name."""
    with ExitStack() as stack:
        connectors = {}

        def open_pairs(db, name=""):
            if db.name not in connectors:
                config = parse(hub_file(office, db.create()))
                connectors[db.name] = stack.enter_context(closing(new_connector(config, db.name)))
            connector = connectors[db.name]
            table = PairTable(connector.numbering(), name or db.name)
            table.create()
            table.set_mark("customers", SET_UP, f"{db.name}-1")
            return connector, Pairs(table.db, table, connector.flows[0], "id", Spelling(db.name, False))

        yield open_pairs


def stored_rows(pairs):
    return int(pairs.db.query(f"SELECT count(*) FROM {pairs.table.sql} WHERE resource = 'customers'")[0][0]) - 1


@pytest.mark.parametrize("key", ["", "-5", "07", "till-07", "till-7.52", "web7", "-", "1" * 19, "٧"])
def test_only_a_key_that_can_be_spelled_again_joins_a_block(key):
    ids = {key: 7} | {str(id): id for id in range(8, 20)}
    assert (7, 0, key) in blocks.packed(ids)


@pytest.mark.long
def test_blocks_answer_as_single_pairs_do(pairs_in, other, monkeypatch):
    connector, packed = pairs_in(other)
    _, single = pairs_in(other, "single")
    chance, free, ids, keys = random.Random(5), -20, [], []
    for step in range(16):
        prefix, distance = chance.choice(["", "", "web-", "it's-"]), chance.choice([0, 1, 49, 50, 10**12]) + 1000 * step
        new = [id for id in range(free, free + chance.choice([2, 30, 170])) if chance.random() < 0.9] or [free]
        new = new if step < 15 else list(range(ID_MAX - 12, ID_MAX + 1))
        free, added = new[-1] + 1, [Pair(id, 0, f"{prefix}{id % 10**9 + distance}") for id in new]
        ids += new
        keys += [pair.key for pair in added]
        renamed = Pair(chance.choice(ids), step + 1, chance.choice(keys))
        replaced, removed = Pair(chance.choice(ids), 0, f"other {step}"), chance.sample(ids, min(len(ids), 3))
        with connector.transaction():
            for pairs, least in ((packed, PAIRS_MIN), (single, math.inf)):
                monkeypatch.setattr(blocks, "PAIRS_MIN", least)
                pairs.add(added)
                pairs.add([renamed])
                pairs.replace([replaced])
                pairs.remove(removed)
        assert packed.highest_paired() == single.highest_paired()
        for wanted in (ids, ids[::7]):
            ours, theirs = packed.keys(wanted), single.keys(wanted)
            assert (ours.paired, ours.later) == (theirs.paired, theirs.later)
            assert ours.paired.keys().isdisjoint(removed)
        assert packed.ids([*keys, "nul\0"])[0] == single.ids(keys)[0]
    assert len(single.ids(keys)[0]) > 500
    assert stored_rows(packed) < stored_rows(single) / 3


def rows_read(pairs):
    """By this session, so far."""
    if pairs.spelling.system == "depot":
        return sum(int(count) for _, count in pairs.db.query("SHOW SESSION STATUS LIKE 'Handler_read%'"))
    pages = "SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class WHERE relname LIKE 'crdtsync_branch_ids%'"
    return int(pairs.db.query(pages)[0][0])  # PostgreSQL counts no index entry that it passes over, so these are pages


@pytest.mark.long
@pytest.mark.parametrize("is_analysed", [False, True])
@pytest.mark.parametrize("name", ["branch", "depot"])
def test_a_look_up_costs_no_more_in_a_table_that_has_grown_since_it_was_analysed(
    pairs_in, request, monkeypatch, name, is_analysed
):
    monkeypatch.setattr(blocks, "PAIRS_MIN", math.inf)
    connector, pairs = pairs_in(db := request.getfixturevalue(name))
    if is_analysed:
        db(f"ANALYZE {'TABLE' * (name == 'depot')} crdtsync_{name}_ids")
    with connector.transaction():
        pairs.add_first({str(id): id for id in range(1, 40_000)})
        for ids in (range(20_000, 20_020), range(100, 39_000, 2000)):
            before = rows_read(pairs)
            assert pairs.ids(list(map(str, ids)))[0] == {str(id): id for id in ids}
            assert rows_read(pairs) - before < 400
        before = rows_read(pairs)
        assert (pairs.highest_paired(), pairs.table.mark("customers", SET_UP)) == (39_999, f"{name}-1")
        assert rows_read(pairs) - before < 40


def sample_of_spelling(db):
    return db(f"SELECT hub_key FROM crdtsync_{db.name}_ids WHERE since = {SET_UP}")[0][0]


@pytest.mark.long
def test_a_table_whose_sample_a_release_has_marked_goes_on(hub, office, till):
    both, names = [office.create(), till.create()], [f"customer {number}" for number in range(30)]
    office.add(names[0])
    running = ready(hub(hub_file(*both)))
    office.add(*names[1:])
    until_names(both, *names)
    running.stop()
    till(f"UPDATE crdtsync_till_ids SET hub_key = hub_key || '{HAS_BLOCKS}' WHERE since = {SET_UP}")
    assert sample_of_spelling(till) == "till-1" + HAS_BLOCKS
    till("UPDATE customers SET name = upper(name)")
    hub(hub_file(*both))
    until_names(both, *map(str.upper, names))
