"""Values beyond the size of a row: stored in pieces, delivered whole, and removed when nothing refers to them."""

import base64
import random

import pytest
import urllib3

import crdtsync
from crdtsync.hub import parse, whole_value
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import actions, letters, undo, views
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.runtime.upkeep import pieces as upkeep
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues, undo_log
from crdtsync.hub.store.pieces import Pieces, Reference
from tests.hub.clock import clock
from tests.hub.helpers import flow, packed, ready, rows, system, until
from tests.hub.idleness import settle

pytestmark = pytest.mark.long

KEY = {"PII_KEY": base64.b64encode(bytes(range(32))).decode()}
MIB = 1 << 20
LISTEN = 'listen = "127.0.0.1:0"\n'


def text(size, seed=0):
    """It hardly compresses."""
    return base64.b64encode(random.Random(seed).randbytes(size)).decode()[:size]


def hub_file(fields="", settings="", kind="Log", extra=""):
    entity = f"[hub]\n{settings}\n[entities.item.fields]\n{fields}\n"
    systems = system("erp") + system("shop", kind) + system("copy")
    return entity + systems + flow("erp", "both", extra) + flow("shop", "both", extra) + flow("copy", "out", extra)


def stored_keys(node):
    prefixes = (state.HEADS, state.PIECES)
    return [key for name in node.buckets() for prefix in prefixes for key in node.bucket(name).keys(prefix)]


def stored_sizes(store):
    return sorted(head.size for rows in (store.rows, store.logs) for _, head in Pieces(rows).heads())


def everywhere(systems, key, **fields):
    until(lambda: all(systems[name].get(key) == {"id": key, **fields} for name in ("erp", "shop", "copy")))


@pytest.mark.parametrize("kind", ["Log", "Shop"])
def test_large_values_reach_every_system_from_scans_and_streams_without_echo(hub, systems, kind):
    erp, shop, first, second = systems["erp"], systems["shop"], text(MIB), {"images": [text(200_000).encode()]}
    erp.put("A", body=first, price=1)
    running = ready(hub(hub_file(kind=kind)))
    everywhere(systems, "A", body=first, price=1)
    record = running.node.get("item:A")
    assert record["body"].startswith("large:1:") and len(record["body"]) < 60
    assert {name: whole_value(running.node, value) for name, value in record.items()} == {"body": first, "price": 1}
    for edit in ({"price": 2}, {"body": second}, {"body": "short"}):
        shop.put("A", **edit)
        until(lambda: erp.get("A") == systems["copy"].get("A") == shop.get("A"))
    settle(running)
    assert [write.changed for write in erp.writes] == [{"price": 2}, {"body": second}, {"body": "short"}]
    assert len(shop.writes) == 1 and running.node.get("item:A") == {"body": "short", "price": 2}
    logged = [change.new.get("body") for change in running.pipeline.change_log.changes("item")]
    assert [whole_value(running.node, value) for value in logged] == [first, None, second, "short"]


def test_a_value_keeps_its_form_when_its_neighbours_change(hub, systems):
    running, erp = ready(hub(hub_file())), systems["erp"]
    wide = {f"f{number}": text(100_000, number) for number in range(12)}
    erp.put("small", f0=wide["f0"])
    erp.put("wide", **wide)
    everywhere(systems, "wide", **wide)
    assert running.node.get("item:small") == {"f0": wide["f0"]}
    erp.put("small", f1=wide["f1"])
    erp.put("wide", **dict.fromkeys(wide.keys() - {"f0"}, ""))
    everywhere(systems, "small", f0=wide["f0"], f1=wide["f1"])
    until(lambda: systems["shop"].get("wide") == erp.get("wide"))
    settle(running)
    updates = [change for change in running.pipeline.change_log.changes("item") if change.kind == "update"]
    assert len(updates) == 2 and not any("f0" in change.new for change in updates)
    compared = Reconciler(running.pipeline.state, running.config).with_store()
    assert [(row["read"], row["differing"], row["error"]) for row in compared] == [(2, 0, "")] * 3


def test_a_record_may_grow_by_events_that_each_have_one_field(hub, systems):
    running, fields = ready(hub(hub_file())), {}
    for number in range(12):
        fields[f"f{number}"] = text(120_000, number)
        systems["erp"].emit(Event("", {"id": "A", f"f{number}": fields[f"f{number}"]}))
        until(lambda: systems["shop"].get("A") == systems["copy"].get("A") == {"id": "A", **fields})
    assert not rows(running, state.DEAD_LETTERS)


def test_filters_transforms_and_rules_see_whole_values(hub, systems):
    file = "[entities.item]\nrules = { long = 'length(body) > `1000`' }" + system("erp") + system("copy")
    outward = f"where = \"ends_with(body, 'end')\"\ntransform = '{__name__}:measured'"
    ready(hub(file + flow("erp", "in") + flow("copy", "out", outward)))
    systems["erp"].put("A", body=text(200_000) + "end")
    systems["erp"].emit(Event("", {"id": "A", "price": 1}))
    until(lambda: systems["copy"].get("A") == {"id": "A", "sizes": [200_003] * 2, "price": 1})


def measured(data, record):
    return {"sizes": [len(data["body"]), len(record["body"])], "price": data.get("price")}


def test_a_service_writes_and_copies_large_values(hub, systems):
    node, body = ready(hub(hub_file())).node, text(500_000)
    node.map("item:A").update({"body": body})
    everywhere(systems, "A", body=body)
    node.map("item:B").update(node.get("item:A"))
    everywhere(systems, "B", body=body)
    assert node.get("item:A") == node.get("item:B") and Reference.parse(node.get("item:A")["body"])


def test_a_conflict_between_large_values_is_resolved_by_side(hub, systems):
    ours, theirs = text(200_000, 1), text(200_000, 2)
    systems["erp"].put("A", body=ours)
    systems["shop"].put("A", body=theirs)
    running = ready(hub(hub_file('body = "manual"', "retention.changes = 0.1")))
    until(lambda: rows(running, state.OPEN_CONFLICTS))
    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    actions.resolve(running.pipeline.state, conflict["id"], side="shop", by="dana", reason="It is newer.")
    everywhere(systems, "A", body=theirs)


@pytest.mark.parametrize(
    ("fields", "data", "reason"),
    [
        ("", {"body": "x" * 9 * MIB, "price": 1}, "the limit is 8,388,608. Shorten `body`"),
        ('body = "max"', {"body": "x" * 200_000}, "whose policy computes with the values, take 200,"),
        ("", {f"f{number}": "x" * 150 for number in range(1000)}, "short fields"),
        ("", {"body": f"large:1:{'0' * 40}:9"}, "`body` has a reference to a large value"),
    ],
    ids=["whole", "policy", "short", "reference"],
)
def test_a_record_beyond_a_limit_is_a_dead_letter(hub, systems, fields, data, reason):
    running = ready(hub(hub_file(fields)))
    systems["erp"].put("A", **data)
    until(lambda: rows(running, state.DEAD_LETTERS))
    (letter,) = rows(running, state.DEAD_LETTERS)
    assert reason in letter["reason"] and letter["payload"] and not stored_keys(running.node)


@pytest.mark.parametrize("packs", [False, True])
@pytest.mark.parametrize("reference", [f"large:1:{'0' * 40}:9", f"pii:1:large:1:{'0' * 40}:999999999"])
def test_a_reference_is_also_refused_among_ordinary_changes(hub, systems, reference, packs):
    running = ready(hub(hub_file("")))
    for key, body in (("A", "Lamp"), ("B", reference)):
        event = Event("", {"id": key, "body": body}, version=1, time=1)
        systems["erp"].emit(packed(event) if packs else event)
        until(lambda: f"item:{key}" in running.node or rows(running, state.DEAD_LETTERS))  # noqa: B023
    assert [letter["key"] for letter in rows(running, state.DEAD_LETTERS)] == ["B"]


def test_a_large_webhook_is_quarantined_and_replayed_and_leaves_no_pieces(hub, systems):
    running, body = ready(hub(hub_file('body = "lww"\nprice = { type = "integer" }', LISTEN, "Shop"))), text(4 * MIB)
    event = {"data": {"id": "A", "body": body, "price": "low"}}
    assert urllib3.request("POST", f"http://{running.address}/hooks/shop", json=event, timeout=60).status == 200
    store = running.pipeline.state
    until(lambda: rows(running, state.DEAD_LETTERS) and len(stored_sizes(store)) == 1)
    (letter,) = views.dead_letters(store)
    assert "kept for a replay" in letter["payload"]
    running.stop()
    ready(hub(hub_file(kind="Shop")))
    assert [outcome["status"] for outcome in letters.replay(store, [letter["id"]], wait=60)] == ["replayed"]
    until(lambda: systems["erp"].get("A") == event["data"] and stored_sizes(store) == [len(body) + 5])


def test_batches_of_writes_are_bounded(hub, systems):
    for number in range(9):
        systems["erp"].put(str(number), body="x" * 2 * MIB)
    file = "[entities.item]" + system("erp") + flow("erp", "in")
    ready(hub(file)).stop()
    hub(file + system("copy") + flow("copy", "out"))
    until(lambda: len(systems["copy"].records) == 9)
    assert max(size for _, size in systems["copy"].calls) == 3


def test_personal_values_are_encrypted_and_forgotten(hub, systems):
    fields = 'scan = { pii = true }\nbody = "lww"\nage = { type = "integer" }'
    file = hub_file(fields, 'pii_key = "${PII_KEY}"', extra="pii = true") + system("search") + flow("search", "out")
    running, scan, body = ready(hub(file, environment=KEY)), text(MIB, 1), text(200_000)
    node, store = running.node, running.pipeline.state
    systems["erp"].put("A", scan=text(200_000, 2), body=body)
    systems["erp"].put("B", body=body)
    everywhere(systems, "B", body=body)
    systems["erp"].put("A", scan=scan)
    systems["erp"].emit(Event("", {"id": "A", "scan": scan, "age": "old"}))
    everywhere(systems, "A", scan=scan, body=body)
    until(lambda: rows(running, state.DEAD_LETTERS) and systems["search"].get("A") == {"id": "A", "body": body})
    assert len(stored_sizes(store)) == 4
    assert scan[:100] not in repr([list(node.bucket(name).items()) for name in node.buckets()])
    assert whole_value(node, node.get("item:A")["scan"]).startswith("pii:1:large:")
    settle(running)
    echo = next(event for event in systems["erp"].log if event.data.get("scan") == scan)
    actions.forget(store, "item", "A")
    assert stored_sizes(store) == [len(body) + 5] and whole_value(node, node.get("item:B")["body"]) == body
    systems["erp"].emit(Event("", dict(echo.data), own=True))  # it is read after the erasure
    settle(running)
    assert stored_sizes(store) == [len(body) + 5]


def test_large_values_follow_a_rename_and_an_undo_and_are_forgotten_under_both_keys(hub, systems):
    file = hub_file('scan = { pii = true }\nbody = "lww"', 'pii_key = "${PII_KEY}"', extra="pii = true")
    running, erp = ready(hub(file, environment=KEY)), systems["erp"]
    store, values = running.pipeline.state, {"scan": text(200_000, 1), "body": text(200_000, 2)}
    erp.put("A", **values)
    everywhere(systems, "A", **values)
    with erp.lock:
        erp.records["", "B"] = erp.records.pop(("", "A")) | {"id": "B"}
        erp.emit(Event("", dict(erp.get("B")), previous={"id": "A"}))
    everywhere(systems, "B", **values)
    settle(running)
    since = clock.time()
    erp.put("B", scan="", body="")
    everywhere(systems, "B", scan="", body="")
    with undo.plan(store, Selection(system="erp", since=since)) as plan:
        undo.execute(store, plan, by="dana", reason="A slip.")
    everywhere(systems, "B", **values)
    settle(running)
    actions.forget(store, "item", "B")
    assert not stored_keys(running.node)


def test_pieces_stay_while_a_record_or_a_dead_letter_needs_them(hub, systems):
    running, erp = ready(hub(hub_file(settings="retention.changes = 0.1"))), systems["erp"]
    store = running.pipeline.state
    systems["copy"].answer = lambda write: Result("rejected", "too long") if write.key == "B" else None
    for key, size in (("A", 200_000), ("B", 300_000), ("A", 400_000)):
        erp.put(key, body=text(size))
        until(lambda key=key: systems["shop"].get(key) == erp.get(key))
    erp.put("A", body=text(500_000))
    erp.put("A", body=text(600_000))
    until(lambda: rows(running, state.DEAD_LETTERS) and 200_005 not in stored_sizes(store))
    systems["copy"].answer = lambda write: None
    letters.replay(store, [letter["id"] for letter in rows(running, state.DEAD_LETTERS)])
    everywhere(systems, "B", body=text(300_000))
    erp.delete("A")
    erp.delete("B")
    until(lambda: not stored_keys(running.node))


def test_large_values_cross_nodes(crdtsync_cluster, hub, systems):
    nodes, body = list(crdtsync_cluster(2)), text(2 * MIB)
    file = hub_file(settings=LISTEN + 'failover_after = "3s"\nretention.changes = 1', kind="Shop")
    for name, node in (("erp", nodes[0]), ("shop", nodes[1]), ("copy", nodes[1])):
        file = file.replace(f"[systems.{name}]", f'[systems.{name}]\nnodes = ["{node.name}"]')
    hubs = [hub(file, node=node) for node in nodes]
    until(lambda: [running.roles for running in hubs] == [["erp"], ["copy", "shop"]])
    ready(hubs[1])
    event = {"data": {"id": "A", "body": body}, "version": 0.5}  # before the versions of the shop's log
    assert urllib3.request("POST", f"http://{hubs[0].address}/hooks/shop", json=event, timeout=60).status == 200
    until(lambda: systems["erp"].get("A") == systems["copy"].get("A") == event["data"])
    systems["erp"].delete("A")
    until(lambda: not systems["copy"].get("A") and systems["shop"].log and not nodes[1].get("item:A"))


class Steps:
    """A pipeline without threads."""

    def __init__(self, node, tmp_path, settings=""):
        self.pipeline = Pipeline(node, parse(hub_file(settings=settings), tmp_path / "hub.toml"))
        self.store, self._intake, self._version = self.pipeline.state, Intake(self.pipeline, "erp"), 0

    def put(self, key, **fields):
        self._version += 1
        self._intake.apply([Event("", {"id": key, **fields}, version=self._version)], Origin("stream", self._version))

    def sweep(self):
        upkeep._remove(self.pipeline, lambda head: True, lambda: False)


@pytest.fixture
def node(tmp_path):
    with crdtsync.open(tmp_path / "node") as opened:
        yield opened


class Killed(BaseException):
    pass


@pytest.mark.parametrize("written", range(4))
def test_an_interrupted_write_is_repeated_or_removed(node, tmp_path, monkeypatch, written):
    steps, keys = Steps(node, tmp_path), Reference.piece_keys

    def interrupted(reference):
        yield from keys(reference)[:written]
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(Reference, "piece_keys", interrupted)
        for key in ("A", "B"):
            with pytest.raises(Killed):
                steps.put(key, body=key * 600_000)
    assert not list(node.keys("item:"))
    steps.put("A", body="A" * 600_000)
    steps.sweep()
    assert whole_value(node, node.get("item:A")["body"]) == "A" * 600_000 and len(stored_keys(node)) == 4


def test_earlier_values_are_kept_up_to_the_size_of_the_change_log(node, tmp_path):
    steps = Steps(node, tmp_path, "retention.changes_bytes_max = 500_000")
    for number in range(8):
        steps.put("A", body="x" * (200_000 + number))
    steps.sweep()
    sizes = [size - 200_005 for size in stored_sizes(steps.store)]
    assert sizes in ([5, 6, 7], [4, 5, 6, 7])  # the link may have the last but one
    oldest = next(steps.pipeline.change_log.changes("item")).new["body"]
    with pytest.raises(ValueError, match="no longer stored"):
        whole_value(node, oldest)


def test_a_reference_that_is_committed_during_the_search_keeps_its_pieces(node, tmp_path, monkeypatch):
    steps, find = Steps(node, tmp_path), upkeep._find_uses
    sealed = steps.pipeline.mergers["item"].fields.seal("A", {"body": "x" * 200_000})

    def find_then_commit(*arguments):
        uses = find(*arguments)
        with steps.pipeline.work() as work:
            work.late[state.OPEN_CONFLICTS + "late"] = sealed
        return uses

    monkeypatch.setattr(upkeep, "_find_uses", find_then_commit)
    steps.sweep()
    assert whole_value(node, sealed["body"]) == "x" * 200_000


def test_an_undo_that_waits_keeps_the_pieces_of_its_values(node, tmp_path):
    steps = Steps(node, tmp_path)
    sealed = steps.pipeline.mergers["item"].fields.seal("A", {"body": "x" * 200_000})
    planned = [undo_log.Step("A", "restore", 1, {"body": undo_log.FieldStep(sealed["body"])})] * 50
    queues.put(
        steps.store, queues.MERGE, {"undo": "1", "steps": undo_log.compress_steps(list(map(codec.pack, planned)))}
    )
    steps.sweep()
    assert whole_value(node, sealed["body"]) == "x" * 200_000


@pytest.mark.parametrize("personal", [None, "note", "body"])
def test_ordinary_text_may_start_like_an_encrypted_value(hub, systems, personal):
    fields = "\n".join(f"{name}.pii = {str(name == personal).lower()}" for name in ("note", "body"))
    running = ready(hub(hub_file(fields, 'pii_key = "${PII_KEY}"', extra="pii = true"), environment=KEY))
    values = {"note": "pii:1:abc", "body": "pii:1:" + text(200_000)}
    systems["erp"].put("A", **values)
    everywhere(systems, "A", **values)
    assert not rows(running, state.DEAD_LETTERS)
