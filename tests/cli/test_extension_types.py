"""Commands, export and import for records, ranked registers, ledgers, bounded counters and deadlines."""

from __future__ import annotations

import io
import json
import os
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.client.objects import has_dump
from crdtsync.client.raw_writes import place_of
from crdtsync.datatypes.registry import BY_NAME
from tests.cli.conftest import Run
from tests.cli.running import Done, Process

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
SILENT_SUCCESS = Done(0, "", "")
AT_KEY_AND_FIELD = pytest.mark.parametrize("field", [(), ("--field", "f")], ids=["key", "field"])


@pytest.fixture
def client(served: Process) -> Iterator[Any]:
    with crdtsync.connect(served.addresses["clients"]) as connected:
        yield connected


@pytest.fixture
def bucket(run: Run, client: Any) -> Any:
    """Return the bucket that `run` uses."""
    return client.bucket(os.environ["CRDTSYNC_BUCKET"])


def write_ndjson(file: Path, *lines: dict[str, Any]) -> str:
    file.write_text("".join(json.dumps(line) + "\n" for line in lines))
    return str(file)


# ---- commands


@pytest.mark.long
@AT_KEY_AND_FIELD
def test_ranked_registers_compare_numbers_as_numbers(run: Run, field: tuple[str, ...]) -> None:
    for number in ("9", "10", "8"):
        assert (
            run("set", "ranked", f"v{number}", "--type", "rankedregister", "--rank", number, *field) == SILENT_SUCCESS
        )
        for kind in ("maxregister", "minregister", "fwwregister"):
            assert run("set", kind, number, "--type", kind, *field) == SILENT_SUCCESS
    assert run("get", "ranked", "--type", "rankedregister", *field).out == "v10\n"
    for kind, expected in ("maxregister", 10), ("minregister", 8), ("fwwregister", "9"):
        assert json.loads(run("get", kind, "--type", kind, "-o", "json", *field).out)["value"] == expected
    assert (
        run("set", "fwwregister", "early", "--type", "fwwregister", "--at", "2020-01-01T00:00Z", *field)
        == SILENT_SUCCESS
    )
    assert run("get", "fwwregister", "--type", "fwwregister", *field).out == "early\n"


@AT_KEY_AND_FIELD
def test_a_ledger_counts_each_movement_once(run: Run, field: tuple[str, ...]) -> None:
    assert run("count", "stock", "10", "--at", "2026-01-31T12:00:00Z", *field) == SILENT_SUCCESS
    for _ in range(2):
        assert run("post", "stock", "order-1", "--at", "2026-01-31T14:00+01:00", *field, "--", "-3") == SILENT_SUCCESS
    assert run("post", "stock", "before the count", "5", "--at", "2026-01-31T11:59Z", *field) == SILENT_SUCCESS
    assert run("get", "stock", "--type", "ledger", *field).out == "7\n"
    assert json.loads(run("scan", "-o", "ndjson").out)["value"] == ({"f": 7} if field else 7)


@AT_KEY_AND_FIELD
def test_a_bounded_counter_refuses_to_go_below_zero(run: Run, field: tuple[str, ...]) -> None:
    bounded = ("--type", "boundedcounter", *field)
    assert run("incr", "stock", "5", *bounded) == SILENT_SUCCESS
    token = run("decr", "stock", "3", "--token", *bounded).out.strip()
    done = run("decr", "stock", "3", "--wait", "0", *bounded)
    assert (done.code, done.out) == (1, "") and "holds 2, which is less than 3" in done.err
    assert token and run("get", "stock", "--after", token, *bounded).out == "2\n"


@AT_KEY_AND_FIELD
def test_deadlines_are_set_read_and_removed(run: Run, field: tuple[str, ...]) -> None:
    assert run("ttl", "k", *field).code == run("expire", "k", "5", *field).code == 1
    assert run("set", "k", "v", "--ttl", "5000", *field) == SILENT_SUCCESS
    assert 4000 < float(run("ttl", "k", *field).out) <= 5000
    assert run("expire", "k", "9000", *field) == SILENT_SUCCESS
    assert 8000 < json.loads(run("ttl", "k", "-o", "json", *field).out)["ttl"] <= 9000
    assert (run("ttl", "k").out == "never\n") == bool(field)
    assert run("expire", "k", "--never", *field) == SILENT_SUCCESS
    assert run("ttl", "k", *field) == Done(0, "never\n", "")
    assert run("expire", "k", "0", *field) == SILENT_SUCCESS
    assert run("get", "k").code == 1


def test_a_record_is_merged_into_a_map(run: Run, bucket: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run("update", "p", '{"price": {"$decimal": "12.50"}, "size": {"w": 1}}', "--ttl", "5000") == SILENT_SUCCESS
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b'{"day": {"$date": "2026-01-31"}}\n')))
    assert run("update", "p", "-", "--field", "size") == SILENT_SUCCESS
    assert bucket.get("p") == {"price": Decimal("12.50"), "size": {"w": 1, "day": date(2026, 1, 31)}}
    assert bucket.map("p").map("size").lwwregister("w").value == 1 and bucket.ttl("p") > 4000


def test_a_set_in_a_register_is_printed_as_a_set(run: Run) -> None:
    assert run("set", "k", '{"$set": [2, 1]}', "--json") == SILENT_SUCCESS
    assert run("get", "k", "--type", "lwwregister").out == '{"$set": [1, 2]}\n'


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("set k v --type rankedregister", 2, "--rank"),
        ("set k v --rank 1", 2, "--type rankedregister"),
        ("set k v --at 2026-01-31T12:00Z", 2, "--type fwwregister"),
        ("set k v --mv --type maxregister", 2, "contradicts"),
        ("set k v --type rankedregister --rank null", 5, "no order"),
        ("set k v --ttl nan", 2, "--ttl"),
        ("set k v --ttl inf", 5, "ttl"),
        ("decr k --wait 1", 2, "--type boundedcounter"),
        ("expire k", 2, "SECONDS or --never"),
        ("expire k 5 --never", 2, "SECONDS or --never"),
        ("post k id 1 --at 2026-01-31T12:00", 2, "with an offset"),
        ("post k id 1 --at 20260131", 2, "with an offset"),
        ("count k 1.5", 2, "LEVEL"),
        ("update k [1]", 5, "JSON object"),
        ("get k --type deadline", 2, "ledger"),
    ],
)
def test_bad_arguments_are_named(run: Run, arguments: str, code: int, message: str) -> None:
    done = run(*arguments.split())
    assert done.code == code and message in done.err, done.err
    assert run("keys").out == ""


# ---- export and import


def fill(container: Any) -> None:
    """Write an object of every extension type to a bucket or a map."""
    container.rankedregister("rankedregister").set({"day": date(2026, 1, 31)}, rank=(3, NOON))
    container.maxregister("maxregister").set(Decimal("1.50"))
    container.minregister("minregister").set("12")
    container.fwwregister("fwwregister").set(None, at=NOON)
    container.boundedcounter("boundedcounter").increment(5)
    container.boundedcounter("boundedcounter").decrement(2)
    container.boundedcounter("sold out").increment()
    container.boundedcounter("sold out").decrement()
    container.decimalcounter("decimalcounter").add(0.1)
    container.sortedset("sortedset").add(b"\xff", float("inf"))
    container.sortedset("sortedset").increment("a", 0.5)
    container.ledger("ledger").count(10, at=NOON)
    container.ledger("ledger").post("before the count", 5, at=NOON.timestamp() - 1)
    container.ledger("ledger").post("order,1", -3)


@pytest.mark.parametrize("form", ["ndjson", "csv"])
def test_extension_types_survive_export_and_import(
    run: Run, client: Any, bucket: Any, tmp_path: Path, form: str
) -> None:
    fill(bucket)
    fill(bucket.map("map"))
    assert set(bucket.map("map").fields()) >= set(filter(has_dump, BY_NAME))
    file, copy = tmp_path / f"all.{form}", client.bucket(f"{bucket.name}-copy")
    assert run("export", "--to", str(file)).code == 0
    assert run("import", str(file), "--dry-run").code == 0
    assert run("import", str(file), "--bucket", copy.name).code == 0
    assert run("export", "--bucket", copy.name, "--to", str(again := tmp_path / f"again.{form}")).code == 0
    assert again.read_text() == file.read_text()
    for container in (copy, copy.map("map")):
        container.ledger("ledger").post("order,1", -3)
        container.rankedregister("rankedregister").set("stale", rank=(2, NOON))
    assert list(copy.items()) == list(bucket.items())


@pytest.mark.parametrize("form", ["ndjson", "csv"])
def test_deadlines_survive_export_and_import(run: Run, client: Any, bucket: Any, tmp_path: Path, form: str) -> None:
    bucket.flag("session").enable()
    bucket.lwwregister("session").set("v", ttl=5000)
    bucket.map("cart").update({"user": "ann"}, ttl=9000)
    bucket.map("cart").lwwregister("offer").set("v", ttl=3000)
    bucket.map("cart").lwwregister("later").set("v", ttl=20000)
    bucket.map("user").update({"name": "Ann"})
    bucket.map("user").lwwregister("code").set("v", ttl=7000)
    file, copy = tmp_path / f"all.{form}", client.bucket(f"{bucket.name}-copy")
    assert run("export", "--to", str(file)).code == 0
    assert run("import", str(file), "--bucket", copy.name).code == 0
    assert list(copy.items()) == list(bucket.items())

    def ttl(key: str, *path: str) -> float | None:
        left = copy.view(place_of(copy, key, path), "ttl")
        return None if left is None else float(round(left, -3))

    assert [ttl("session"), ttl("cart"), ttl("user")] == [5000, 9000, None]
    copy.expire("cart", None)  # the map's deadline must not have been copied to its fields
    assert [ttl("cart", "offer"), ttl("cart", "user"), ttl("user", "code")] == [3000, None, 7000]
    assert ttl("cart", "later") == 20000


def test_key_that_expired_since_the_export_is_absent(run: Run, tmp_path: Path) -> None:
    file = write_ndjson(
        tmp_path / "old.ndjson",
        {"key": "k", "type": "lwwregister", "value": 1},
        {"key": "k", "type": "deadline", "value": {"$datetime": "2020-01-01T00:00:00Z"}},
    )
    assert run("import", file).code == 0
    assert run("get", "k").code == 1


def test_an_import_resumes_at_a_deadline(run: Run, bucket: Any, tmp_path: Path) -> None:
    data = {"key": "k", "type": "lwwregister", "value": 1}
    deadline = {"key": "k", "type": "deadline", "value": {"$datetime": "2999-01-01T00:00:00Z"}}
    for lines in ([data], [data, deadline]):
        file = write_ndjson(tmp_path / "growing.ndjson", *lines)
        assert run("import", file, "--resume", str(tmp_path / "position")).code == 0
    assert bucket.ttl("k") is not None


def test_ledger_larger_than_a_value_or_batch_is_imported_in_chunks(run: Run, tmp_path: Path) -> None:
    entries = [{"id": f"{number:04d}", "amount": 1, "at": {"$datetime": NOON.isoformat()}} for number in range(800)]
    line = {"key": "stock", "type": "ledger", "value": entries}
    bounds = {"value_bytes_max": 2000, "batch_bytes_max": 131_072}
    with crdtsync.open(None, cluster=bounds) as node, crdtsync.serve(node) as server:
        here = ("--node", server.address, "--bucket", "default")
        assert run("import", write_ndjson(tmp_path / "large.ndjson", line), *here).code == 0
        assert node.ledger("stock").value == 800
        assert run("export", "--to", str(tmp_path / "again.ndjson"), *here).code == 0
    assert json.loads((tmp_path / "again.ndjson").read_text()) == line


@pytest.mark.parametrize("dry_run", [(), ("--dry-run",)], ids=["write", "dry-run"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("ledger", 7),
        ("ledger", [{"id": "a", "amount": "3", "at": 5}]),
        ("rankedregister", [{"value": 1}]),
        ("boundedcounter", [-1]),
        ("deadline", 60),
        ("deadline", {"$datetime": "2030-01-01T00:00:00Z"}),  # valid, but not preceded by its object
        ("deadline", {"$datetime": "2030-01-01T00:00:00"}),
    ],
)
def test_a_bad_entry_names_its_line(run: Run, tmp_path: Path, kind: str, value: Any, dry_run: tuple[str, ...]) -> None:
    good = {"key": "a", "type": "flag", "value": True}
    file = write_ndjson(tmp_path / "bad.ndjson", good, {"key": "k", "type": kind, "value": value}, good)
    done = run("import", file, *dry_run)
    assert done.code == 5 and "line 2:" in done.err.lower(), done.err
    assert run("keys").out == ""


@pytest.mark.long
def test_object_too_large_for_a_response_fails_the_export_by_name(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "all.ndjson"
    with crdtsync.open(None) as node, crdtsync.serve(node, message_bytes_max=65_536, page_bytes=10_000) as server:
        here = ("--node", server.address, "--bucket", "default", "--to", str(file))
        for key in "abc":  # each fits in a response, but not all at once
            with node.batch():
                for number in range(150):
                    node.ledger(key).post(f"{number:0250d}", 1)
        assert run("export", *here).code == 0
        assert [len(json.loads(line)["value"]) for line in file.read_text().splitlines()] == [150] * 3
        for number in range(150):
            node.ledger("b").post(f"{number:0251d}", 1)
        done = run("export", "--force", *here)
    assert done.code == 5 and "The ledger 'b' exceeds the maximum response size" in done.err
