"""Movements are booked by the page, with shortcuts.  These give the same state as the general path."""

import random

import pytest
from msgspec.structs import replace

import crdtsync.hub
from crdtsync.hub import Event
from crdtsync.hub.commerce.stock.movements import MovementReader
from crdtsync.hub.commerce.stock.new_documents import NewDocuments
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle

KEYS = ["A", "A", "A", "A", "B", "B", "C", "D", 7]
FIELDS = {
    "plain": ('"ledger"', "stock", ""),
    "min": ('{ merge = "ledger", min = 0 }', "stock", ""),
    "locations": (
        '{ merge = "ledger", min = 0, locations = ["north", "south"] }',
        "stock_north",
        ', location = "site"',
    ),
}


def hub_file(kind, dated):
    field, counted, location = FIELDS[kind]
    movements = 'field = "stock", sign = -1' + location + (', at = "at"' if dated else "")
    return (
        f'[entities.item.fields]\ntitle = "lww"\nstock = {field}\n'
        + system("a")
        + flow("a", "in", f'resource = "items"\nkey = "sku"\nmap = {{ title = "title", {counted} = "stock" }}')
        + flow("a", "in", f'resource = "lines"\nkey = "sku"\ndeletes = true\nmovements = {{ {movements} }}')
        + flow("a", "in", 'resource = "orders"\nkey = "sku"\nwhere = "paid"')
        + f'\nmovements = {{ {movements}, lines = "lines", returns = "returns" }}\n'
    )


def random_event(chance, version, now):
    def line(id):
        site = chance.choice(["north", "north", "south", "south", None] if chance.random() < 0.97 else ["west"])
        amount = chance.choice([1, 1, 2, 9, -1, 0, "3", 2.0] if chance.random() < 0.97 else [None, "many"])
        return {"id": id, "sku": chance.choice([*KEYS, None]), "amount": amount, "site": site}

    at = chance.choice([now, now, now // 1, now - 1.5, None, now - 4e7])
    id = version if chance.random() < 0.8 else chance.randrange(version + 1)
    kind = chance.random()
    if kind < 0.06:
        data = {"sku": chance.choice(KEYS), "title": str(version), "stock": chance.choice([5, 20, 50])}
        renamed = {"sku": chance.choice(KEYS)} if chance.random() < 0.1 else None
        return {"resource": "items", "data": data, "deleted": chance.random() < 0.1, "previous": renamed}
    if kind < 0.7:
        return {"resource": "lines", "data": line(id) | {"at": at}, "deleted": chance.random() < 0.05}
    lines = [line(chance.randrange(9)) for _ in range(chance.randrange(4))]
    for each in lines if chance.random() < 0.1 else ():
        each["returns"] = [{"amount": 1, "at": now}]
    return {"resource": "orders", "data": {"id": id, "at": at, "paid": chance.random() < 0.9, "lines": lines}}


def random_pages(seed, now):
    chance, pages, version = random.Random(seed), [], 0
    for number in range(25):
        page = []
        for _ in range(chance.choice([1, 5, 20])):
            version += 1
            time = now + number + version / 1000
            page.append(
                random_event(chance, version, time) | {"version": version, "time": time, "transaction": str(number)}
            )
        pages.append(chance.choice(pages) if pages and chance.random() < 0.1 else page)
    return pages


class Books:
    def __init__(self, node, text):
        self.node, self.pipeline = node, Pipeline(node, crdtsync.hub.parse(text))
        self.intake = Intake(self.pipeline, "a")

    def apply(self, page, origin):
        self.intake.apply([Event(**event) for event in page], origin)

    def state(self):
        store = self.pipeline.state
        merged = {item.key: read_merged(item.value) for item in store.bucket.items(state.merged_prefix("item"))}
        changes = sorted(self.pipeline.change_log.changes("item"), key=lambda change: change.key)
        return {
            "maps": {item.key: item.value for item in store.bucket.items("item:")},
            "entries": [
                self.node.map(f"item:{key}").ledger(name).entries
                for key in dict.fromkeys(KEYS)
                for name in sorted(self.pipeline.mergers["item"].fields.stored_ledgers)
            ],
            "documents": list(store.rows.items(state.DOCUMENTS)),
            "merged": {key: (one.version, one.time, one.values, one.winners) for key, one in merged.items()},
            "changes": [replace(one, correlation=one.correlation.partition("-")[2]) for one in changes],
            "letters": sorted(row["reason"] for _, row in store.rows.items(state.DEAD_LETTERS)),
            "conflicts": sorted((row["key"], row["kind"]) for _, row in store.rows.items(state.OPEN_CONFLICTS)),
        }


@pytest.mark.long
@pytest.mark.parametrize("kind", FIELDS)
@pytest.mark.parametrize("seed", range(1, 30))
def test_the_shortcuts_agree_with_the_general_path(systems, monkeypatch, kind, seed):
    taken = {"documents": 0, "merges": 0, "rows": 0}

    def counting(name, call):
        def counted(*arguments):
            taken[name] += bool(result := call(*arguments))
            return result

        return counted

    def begin_without_a_shortcut(*arguments, begin=MovementReader.begin):
        begin(*arguments)

    def counting_rows(self, work, commit=Committer.commit, **options):
        taken["rows"] += len(work.entity("item").merged_in_rows)
        commit(self, work, **options)

    monkeypatch.setattr(NewDocuments, "take", counting("documents", NewDocuments.take))
    monkeypatch.setattr(Merger, "_merge_movements", counting("merges", Merger._merge_movements))
    monkeypatch.setattr(Committer, "commit", counting_rows)
    with clock.made_virtual(), clock.open_node() as one, clock.open_node() as other:
        quick, general = (Books(node, hub_file(kind, dated=seed % 2)) for node in (one, other))
        for page in random_pages(seed, clock.time()):
            clock.sleep(1)
            origin = Origin("stream", clock.time())
            with monkeypatch.context() as patch:
                patch.setattr(type(one.time_source), "time", lambda _, now=origin.received: now)  # reading moves it
                quick.apply(page, origin)
                patch.setattr(MovementReader, "begin", begin_without_a_shortcut)
                patch.setattr(Merger, "_merge_movements", lambda *_: False)
                general.apply(page, origin)
        expected = general.state()
        for part, found in quick.state().items():
            assert found == expected[part], part
    assert taken["documents"] and taken["merges"] and (taken["rows"] or kind == "locations")


def selling(hub, systems):
    systems["a"].put("K", "items", title="Kettle", stock=10)
    items = '[entities.item.fields]\ntitle = "lww"\nstock = "ledger"\n' + system("a")
    movements = 'resource = "orders"\nkey = "sku"\nmovements = { field = "stock", sign = -1 }'
    running = ready(hub(items + flow("a", "both", 'resource = "items"') + flow("a", "in", movements)))
    settle(running)
    return running


@pytest.mark.parametrize("restarts", [False, True])
def test_a_movement_whose_merge_has_failed_is_published(hub, systems, monkeypatch, restarts):
    running, commit = selling(hub, systems), Committer.commit

    def fail_after_posting(self, work, **options):
        if any(key.startswith(state.POSITIONS) for key in work.late) and work.entity("item").changes:
            clock.stall(*["records/item"] * restarts)
            raise OSError("The disk has failed.")
        commit(self, work, **options)

    monkeypatch.setattr(Committer, "commit", fail_after_posting)
    systems["a"].put("1", "orders", sku="K", amount=3)
    until(lambda: running.node.get("item:K")["stock"] == 7)
    if restarts:
        running.stop()
        clock.stall()
        running = ready(hub(running.config))
    until(lambda: systems["a"].get("K", "stock", "items") == 7)


def test_what_a_service_has_written_just_before_a_movement_is_merged(hub, systems):
    running, a = selling(hub, systems), systems["a"]
    clock.stall("records/item")
    running.node.map("item:K")["title"] = "Pot"
    a.put("1", "orders", sku="K", amount=3)
    until(lambda: a.get("K", "stock", "items") == 7)
    running.node.map("item:K").ledger("stock").post("till", -1)
    a.put("2", "orders", sku="K", amount=2)
    until(lambda: a.get("K", "stock", "items") == 4)
    clock.stall()
    until(lambda: a.get("K", "title", "items") == "Pot")
    moved = [(one.system, one.movement.amount) for one in running.pipeline.change_log.changes("item") if one.movement]
    assert moved == [("a", -3), ("store", -1), ("a", -2)]
