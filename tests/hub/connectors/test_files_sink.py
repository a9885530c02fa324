"""The files connector as a sink, without a hub."""

import hashlib
import json
import os
from datetime import UTC, date, datetime, time
from decimal import Decimal
from itertools import count
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Unavailable, Write

HUB = """
[entities.product.fields]
cost = { type = "decimal" }

[systems.lake]
type = "files"
path = "lake"

[[flows]]
system = "lake"
entity = "product"
direction = "out"
key = "sku"
"""
MODES = ['mode = "incremental"', 'mode = "full"']
versions = count(1)


def put(key, **data):
    return Write(key, {"sku": key}, data, data, version=next(versions), time=1.5, correlation="c")


def delete(key, erase=False):
    return Write(key, {"sku": key}, {}, {}, deleted=True, erase=erase, version=next(versions))


class Lake:
    def __init__(self, folder, options=""):
        self.connector = new_connector(config.parse(HUB + options, folder / "hub.toml"), "lake")
        self.flow, self.folder = self.connector.flows[0], folder / "lake/product"

    def write(self, *writes):
        return [result.reason or result.status for result in self.connector.write(self.flow, writes)]

    def records(self, position=None):
        events = [event for page in self.connector.scan(self.flow, position) for event in page.events]
        return {event.data.pop("sku"): {k: v for k, v in event.data.items() if v is not None} for event in events}

    def manifest(self):
        return json.loads((self.folder / "_manifest.json").read_text())

    def rows(self):
        """What a reader of the folder sees."""
        return [row for path in sorted(self.folder.glob("*.parquet")) for row in pq.read_table(path).to_pylist()]

    def types(self, column):
        schemas = [pq.read_schema(path) for path in self.folder.glob("*.parquet")]
        return {schema.field(column).type for schema in schemas if column in schema.names}

    def problems(self):
        return [problem.message for problem in self.connector.check()]


def test_each_batch_is_a_part_in_the_manifest(tmp_path):
    lake, first = Lake(tmp_path), put("A", title="x")
    assert (lake.flow.tier, lake.problems(), lake.records()) == ("batch", [], {})
    assert not lake.folder.exists()
    assert lake.write(first, put("B")) + lake.write(delete("A")) == ["ok"] * 3
    files = lake.manifest()["files"]
    assert sorted(os.listdir(lake.folder)) == ["_manifest.json", "part-0000000001.parquet", "part-0000000002.parquet"]
    assert [(file["rows"], file["schema"]["title"]) for file in files] == [(2, "string"), (1, "string")]
    assert all(
        file["sha256"] == hashlib.sha256((lake.folder / file["name"]).read_bytes()).hexdigest() for file in files
    )
    assert lake.rows()[0] == {
        "_key": "A", "_version": first.version, "_batch": 1, "_time": datetime.fromtimestamp(1.5, UTC),
        "_deleted": False, "_correlation": "c", "cost": None, "sku": "A", "title": "x",
    }  # fmt: skip
    assert lake.rows()[2]["_deleted"]
    lake.write(first)
    assert lake.records() == {"B": {}}


def test_full_mode_keeps_one_current_table(tmp_path):
    lake = Lake(tmp_path, MODES[1])
    lake.write(put("A", n=1), put("B", n=2), put("C", n=3))
    for _ in range(2):
        lake.write(put("A", n=4, new="x"), delete("B"))
    assert sorted(os.listdir(lake.folder)) == ["_manifest.json", "current.parquet"]
    assert [(row["sku"], row["n"], row["new"]) for row in lake.rows()] == [("C", 3, None), ("A", 4, "x")]
    lake.write(delete("A"), delete("C"))
    assert (lake.rows(), lake.problems(), lake.types("n")) == ([], [], {pa.int64()})
    with pytest.raises(Unavailable, match='written with mode = "full"'):
        Lake(tmp_path).write(put("A"))


@pytest.mark.parametrize("mode", MODES)
def test_values_come_back_as_they_were(tmp_path, mode):
    lake = Lake(tmp_path, mode)
    data = {
        "cost": Decimal("100"), "price": Decimal("19.99"), "n": -(2**63), "ratio": 0.1, "on": False, "raw": b"\xff",
        "day": date(2026, 1, 31), "at": datetime(2026, 1, 31, tzinfo=UTC), "local": datetime(2026, 1, 31, 9),
        "tags": ["a"], "size": {"w": [1, None]}, "text": "=1+1",
    }  # fmt: skip
    assert lake.write(put("A", **data), put("B", uuid=UUID(int=0), opens=time(9))) == ["ok", "ok"]
    assert lake.records() == {"A": data, "B": {"uuid": str(UUID(int=0)), "opens": "09:00:00"}}
    assert lake.records("A").keys() == {"B"}


@pytest.mark.parametrize("mode", MODES)
def test_a_column_has_one_type_in_all_files(tmp_path, mode):
    lake = Lake(tmp_path, mode)
    lake.write(put("A", cost=None, day=None, weight=10, items=[]))
    assert lake.types("cost") == {pa.decimal128(38, 9)}
    lake.write(put("B", cost=Decimal("1.5"), day=date(2026, 1, 1), weight=1), put("C", weight=0.5, items=[{"n": 1}]))
    lake.write(put("D", cost=Decimal("12345.125"), day=None, weight=3, items=["x"]))
    assert [lake.types(name) for name in ("cost", "day", "weight", "items")] == [
        {pa.decimal128(38, 9)}, {pa.date32()}, {pa.float64()}, {pa.string()},
    ]  # fmt: skip
    assert (lake.records()["A"], lake.records()["D"]["items"]) == ({"weight": 10, "items": []}, ["x"])
    assert lake.problems() == []


def test_a_value_that_does_not_fit_is_rejected_alone(tmp_path):
    lake = Lake(tmp_path)
    bad = [{"n": "n/a", "new": 1}, {"n": 2**63}, {"n": True}, {"cost": Decimal(1) / 3}, {"_version": 1}]
    results = lake.write(put("A", n=1), *(put(str(index), **data) for index, data in enumerate(bad)))
    assert [result[:17] for result in results] == [
        "ok",
        *["The column 'n' ha"] * 3,
        "The column 'cost'",
        "The column name _",
    ]
    assert lake.records() == {"A": {"n": 1}}
    assert "new" not in lake.manifest()["schema"]


def test_setting_a_type_converts_earlier_parts(tmp_path):
    Lake(tmp_path).write(put("A", n=1, cost=Decimal("1.25")))
    with pytest.raises(Unavailable, match=r"'cost' cannot change from decimal\(38,9\) to integer"):
        Lake(tmp_path, 'columns = { cost = "integer" }').write(put("B"))
    lake = Lake(tmp_path, 'columns = { n = "string", cost = "decimal(9,2)" }')
    lake.write(put("B", n="n/a"))
    assert lake.records() == {"A": {"n": "1", "cost": Decimal("1.25")}, "B": {"n": "n/a"}}
    assert lake.types("cost") == {pa.decimal128(9, 2)}


@pytest.mark.parametrize("mode", MODES)
def test_erasure_removes_every_earlier_row(tmp_path, mode):
    lake = Lake(tmp_path, mode)
    lake.write(put("A", name="Ada"), put("B", name="Bob"))
    lake.write(put("A", name="Ada L"))
    lake.write(put("C", name="Cy"))
    lake.write(delete("A", erase=True))
    assert [row["name"] for row in lake.rows() if row["name"] or not row["_deleted"]] == ["Bob", "Cy"]
    assert set(os.listdir(lake.folder)) == {"_manifest.json", *(file["name"] for file in lake.manifest()["files"])}
    assert lake.problems() == []


def test_old_parts_are_merged_with_all_their_rows(tmp_path):
    lake = Lake(tmp_path, "parts_max = 4")
    for number in range(9):
        lake.write(put("A", n=number))
    assert len(lake.manifest()["files"]) <= 4
    assert [(row["_batch"], row["n"]) for row in lake.rows()] == [(number + 1, number) for number in range(9)]
    assert lake.problems() == []


@pytest.mark.long
@pytest.mark.parametrize("mode", MODES)
def test_a_failure_at_any_step_leaves_the_old_or_the_new_state(tmp_path, monkeypatch, mode):
    outcomes = set()
    for step in count():
        lake = Lake(tmp_path / str(step), mode)
        lake.write(put("A", n=1), put("B", n=2))
        batch, calls = [delete("A", erase=True), put("C", n=3)], count()

        def failing(call, step=step, calls=calls):
            def wrapper(*arguments):
                if next(calls) == step:
                    raise OSError(28, "")
                return call(*arguments)

            return wrapper

        with monkeypatch.context() as patch:
            patch.setattr(os, "fsync", failing(os.fsync))
            patch.setattr(os, "replace", failing(os.replace))
            try:
                lake.write(*batch)
                break
            except Unavailable as error:
                assert "No space left" in str(error)
        assert lake.problems() == []
        outcomes.add("".join(lake.records()))
        lake.write(*batch)
        assert (lake.records(), lake.problems()) == ({"B": {"n": 2}, "C": {"n": 3}}, [])
        assert not list(lake.folder.glob(".*"))
    assert outcomes == {"AB", "BC"}


def test_check_finds_damaged_missing_and_foreign_files(tmp_path):
    lake = Lake(tmp_path)
    lake.write(put("A"))
    lake.write(put("B"))
    first, second = sorted(lake.folder.glob("*.parquet"))
    first.write_bytes(second.read_bytes())
    second.rename(lake.folder / "copy.parquet")
    damaged, missing, foreign = lake.problems()
    assert "does not match its SHA-256" in damaged and "is missing" in missing and "copy.parquet is not in" in foreign
    with pytest.raises(Unavailable, match="SHA-256"):
        lake.write(delete("A", erase=True))
    (lake.folder / "_manifest.json").unlink()
    with pytest.raises(Unavailable, match="has Parquet files but no"):
        lake.write(put("C"))
