"""The connector by itself, on a folder."""

import shutil
from dataclasses import replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake

from crdtsync.errors import ConfigError
from crdtsync.hub import Column, Transition, Unavailable
from crdtsync.hub.connectors.delta import columns, rows, table
from crdtsync.hub.mapping.sameness import same
from tests.hub.warehouse.lakes import Direct, commit_compaction, deletion, put

HISTORY = 'mode = "history"'


def periods(direct):
    found = direct.lake.frame("item").sort("_key", "_valid_from")
    return [
        (key, name, start.timestamp(), end and end.timestamp(), is_current, is_deleted)
        for key, name, start, end, is_current, is_deleted in found.select(
            "id", "name", "_valid_from", "_valid_to", "_current", "_deleted"
        ).rows()
    ]


def test_values_keep_their_types_and_come_back_the_same(tmp_path):
    values = {
        "text": "é 日本", "whole": 2**62, "real": 0.1, "price": Decimal("12345678901234567890.123456789012345678"),
        "flag": True, "day": date(2026, 2, 28), "moment": datetime(2026, 1, 1, 1, 2, 3, 456789, UTC),
        "local": datetime(2026, 1, 1, 1, 2, 3, 456789), "blob": b"\0\xff",
    }  # fmt: skip
    as_text = {
        "document": {"a": [1, Decimal("0.12345678901234567890")]}, "tags": ["x"], "uuid": UUID(int=7),
        "clock": time(1, 2, 3), "span": timedelta(days=1, microseconds=5),
    }  # fmt: skip
    direct = Direct(tmp_path)
    assert direct.write(put("a", **values, **as_text, nothing=None)) == ["ok"]
    frame = direct.lake.frame("item")
    assert frame.select(list(values)).to_dicts() == [values]
    assert frame["document"].to_list() == ['{"a":[1,0.12345678901234567890]}'] and "nothing" not in frame.columns
    found = direct.scan()["a"]
    assert [name for name, value in (values | as_text).items() if not same(found[name], value)] == []
    assert found["document"] == as_text["document"]


@pytest.mark.parametrize(
    ("column", "kind"),
    [
        (Column("", "decimal", size=10, scale=2), "decimal(10,2)"),
        (Column("", "decimal"), "decimal(38,18)"),
        (Column("", "decimal", size=65, scale=30), "string"),
        (Column("", "decimal", size=3, scale=-2), "decimal(5,0)"),
        (Column("", "decimal", size=3, scale=5), "decimal(5,5)"),
        (Column("", "integer", size=8, unsigned=True), "decimal(20,0)"),
        (Column("", "uuid"), "string"),
    ],
)
def test_a_column_of_a_database_gets_a_type_that_holds_all_its_values(column, kind):
    assert columns.type_like(column) == kind


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("decimal(5,2)", ["NaN", "Infinity", "-Infinity", 1.5, 7, "2.25"]),
        ("float", ["NaN", "-Infinity", 3]),
        ("date", ["infinity", "-infinity", "0000-00-00", "2024-02-00", "2024-02-03"]),
        ("datetime", ["infinity", "0044-03-15 12:00:00 BC", "2024-02-03 04:05:06+02:00"]),
        ("local_datetime", ["0000-00-00 00:00:00", "2024-02-03", datetime(2024, 2, 3, 4, tzinfo=UTC)]),
        ("boolean", [0, 1, "true"]),
    ],
)
def test_verification_accepts_what_stands_in_for_a_value(kind, values):
    (field,) = columns.fields_of({"value": kind})
    stored, reasons = columns.to_array(field, values, is_key=False)
    assert not reasons
    assert [value for found, value in zip(stored.to_pylist(), values, strict=True) if not same(found, value)] == []


def test_a_value_that_does_not_fit_is_refused_and_its_row_stays(tmp_path):
    direct = Direct(tmp_path, 'columns = { id = "integer", price = "decimal(5,2)" }')
    direct.write(put(1, price=Decimal("1.25"), name="a"))
    results = direct.write(
        put(1, price=Decimal("1.255")), put(2, price=Decimal(1000)), put("x"), put(3, price="secret"),
        put(4, name="\ud800"), put(5, NAME="b"), put(6, _key="c"), put(7, price=2),
    )  # fmt: skip
    assert [result == "ok" for result in results] == [False] * 7 + [True]
    assert "'price' has the type decimal(5,2)" in results[0] and "secret" not in results[3]
    assert direct.lake.rows("item", "id", "price") == [(1, Decimal("1.25")), (7, Decimal(2))]


def test_a_type_that_the_hub_has_chosen_rounds_decimal_places_and_nothing_else(tmp_path):
    direct = Direct(tmp_path)
    direct.write(put(1, net=Decimal(1), ratio=0.5, count=1))
    results = direct.write(
        put(1, net=Decimal("-0.83193277310924369748"), ratio=Decimal("0.14285714285714285714")),
        put(2, net=1e-5 / 7), put(3, net=Decimal(10) ** 20), put(4, count=1.5), put(5, ratio=Decimal("1e400")),
    )  # fmt: skip
    assert [result == "ok" for result in results] == [True, True, False, False, False]
    assert direct.lake.rows("item", "id", "net", "ratio") == [
        ("1", Decimal("-0.831932773109243697"), 1 / 7),
        ("2", Decimal("0.000001428571428571"), None),
    ]


@pytest.mark.long
def test_a_change_rewrites_only_its_own_file_and_small_files_are_joined(tmp_path, monkeypatch):
    monkeypatch.setattr(rows, "FILE_BYTES", 4000)
    direct = Direct(tmp_path, 'columns = { id = "integer" }')
    for start in range(0, 600, 200):
        direct.write(*(put(key, name="old") for key in range(start, start + 200)))
    before = set(direct.lake.table("item").file_uris())
    direct.write(put(250, name="new"), deletion(251))
    assert (len(before), len(before - set(direct.lake.table("item").file_uris()))) == (3, 1)
    for key in range(600, 620):
        direct.write(put(key, name="late"))
    assert len(direct.lake.table("item").file_uris()) <= 3 + rows.SMALL_FILES_MAX
    assert sorted(direct.lake.frame("item")["id"]) == [key for key in range(620) if key != 251]
    found = polars.scan_delta(str(tmp_path / "lake/item")).filter(polars.col("id") == 250).collect()
    assert found["name"].to_list() == ["new"]


def test_a_history_has_a_period_for_each_version_and_ignores_repeats(tmp_path):
    direct = Direct(tmp_path, HISTORY)
    writes = [put("a", 10, name="one"), put("a", 20, name="two"), deletion("a", 30), put("a", 40, name="three")]
    joined = replace(writes[2], transition=Transition("delete", None, earlier=writes[:2]))
    for write in joined, writes[0], joined, writes[3], *writes, put("a", 50, name="three"):
        assert direct.write(write) == ["ok"]
    direct.write(replace(put("a", 60, name="slow clock"), time=5))
    assert periods(direct) == [
        ("a", "one", 10, 20, False, False),
        ("a", "two", 20, 30, False, True),
        ("a", "three", 40, 40.000001, False, False),
        ("a", "slow clock", 40.000001, None, True, False),
    ]
    replayed = replace(writes[1], forced=True, transition=Transition("update", None))
    assert "later version" in direct.write(replayed)[0]
    assert direct.scan() == {"a": {"id": "a", "name": "slow clock"}}


@pytest.mark.long
@pytest.mark.parametrize("keys", ["", HISTORY])
def test_an_erasure_leaves_nothing_in_any_file_even_after_a_failure(tmp_path, monkeypatch, keys):
    direct = Direct(tmp_path, keys)
    for version in range(1, 13):  # past a checkpoint
        direct.write(put("ada@example.com", version, name=f"Lovelace {version}"), put("b", version, name=str(version)))
    (tmp_path / "lake/item/small-uncommitted.tmp").write_text("Lovelace")
    with monkeypatch.context() as patch, pytest.raises(Unavailable):
        patch.setattr(table.Table, "purge", lambda *_, **__: open(tmp_path / "missing"))  # noqa: SIM115
        direct.write(deletion("ada@example.com", 20, erase=True))
    assert direct.lake.mentions("item", "Lovelace")
    Direct(tmp_path, keys).write(deletion("ada@example.com", 20, erase=True))
    assert direct.lake.mentions("item", "Lovelace") == direct.lake.mentions("item", "ada@") == []
    assert len(direct.lake.rows("item", "name")) == (12 if keys else 1)


def test_an_erasure_spares_what_other_programs_need(tmp_path):
    direct, folder = Direct(tmp_path), tmp_path / "lake/item"

    def compacted(name, *keys):
        (folder / name).parent.mkdir(exist_ok=True)
        found = pa.concat_tables(map(pq.read_table, direct.lake.table("item").file_uris()))
        pq.write_table(found.filter([key in keys for key in found["_key"].to_pylist()]), folder / name)
        return name

    direct.write(put("ada", name="Lovelace"), put("b", name="earlier"))
    commit_compaction(direct.lake, "item", compacted("part-00000-replaced.parquet", "ada", "b"))
    direct.write(deletion("ada"))
    commit_compaction(direct.lake, "item", compacted("part-00001 replaced.parquet", "b"))
    direct.write(put("ada", name="Lovelace"), put("b", name="Hopper"))
    compacted("Xy/part-00000-with-ada.parquet", "ada", "b")
    uncommitted = compacted("Xy/part-00000-without.parquet", "b")
    manifest, unfinished = compacted("_symlink_format_manifest/manifest"), folder / "part-00000-unfinished.parquet"
    unfinished.write_bytes(b"PAR1")

    assert direct.write(deletion("ada", erase=True)) == ["ok"]
    assert (folder / manifest).exists() and unfinished.exists()
    unfinished.unlink()
    assert direct.lake.mentions("item", "Lovelace") == direct.lake.mentions("item", "earlier") == []
    commit_compaction(direct.lake, "item", uncommitted)
    assert direct.scan() == {"b": {"id": "b", "name": "Hopper"}}


def test_a_commit_on_top_of_an_unseen_one_is_refused(tmp_path, monkeypatch):
    frozen, successor = Direct(tmp_path), Direct(tmp_path)
    frozen.write(put("a", name="first"))

    def take_over():
        monkeypatch.undo()
        successor.write(put("b", name="new"))

    monkeypatch.setattr(table, "require_current_term", take_over)
    with pytest.raises(Unavailable, match="another writer"):
        frozen.write(put("b", name="stale"))
    assert frozen.lake.rows("item", "name") == [("first",), ("new",)]


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda path: write_deltalake(path, pa.table({"id": ["a"]})), "did not create it"),
        (lambda path: path.mkdir(parents=True) or (path / "theirs.parquet").write_text("x"), "no Delta table"),
        (lambda path: Direct(path.parents[1], HISTORY).write(put("a", name="x")), 'mode = "history"'),
    ],
)
def test_what_is_not_the_flows_own_table_is_left_alone(tmp_path, make, reason):
    make(tmp_path / "lake/item")
    direct = Direct(tmp_path)
    before = direct.lake.files("item")
    for write in put("a", name="new"), deletion("a", erase=True):
        with pytest.raises(Unavailable, match=reason):
            direct.write(write)
    direct.connector.catalogue().add_column("item", Column("more", "text"))
    assert reason in direct.connector.check()[0].message
    assert direct.lake.files("item") == before


def test_the_epoch_changes_when_a_table_comes_back_from_a_backup(tmp_path):
    direct, folder = Direct(tmp_path), tmp_path / "lake/item"
    direct.write(put("a", name="old"))
    shutil.copytree(folder, tmp_path / "backup")
    direct.write(put("a", name="new"))
    epoch = direct.connector.data_epoch(direct.flow)
    shutil.rmtree(folder)
    shutil.copytree(tmp_path / "backup", folder)
    direct.write(put("b", name="hides the setback"))
    assert direct.connector.data_epoch(direct.flow) != epoch


def test_the_hub_goes_on_after_another_program_has_compacted_the_table(tmp_path):
    direct = Direct(tmp_path, HISTORY)
    for version in 1, 2, 3:
        direct.write(put("a", version, name=str(version)), put(version, name="once"))
    assert direct.lake.table("item").optimize.compact()["numFilesRemoved"] > 1
    direct.write(put("a", 4, name="4"))
    assert [row[1:4] for row in periods(direct) if row[0] == "a"] == [
        ("1", 1, 2),
        ("2", 2, 3),
        ("3", 3, 4),
        ("4", 4, None),
    ]


def test_a_damaged_file_is_named(tmp_path):
    Direct(tmp_path).write(put("a", name="old"))
    (file,) = (tmp_path / "lake/item").glob("*.parquet")
    file.write_text("damaged")
    with pytest.raises(Unavailable, match=f"Cannot read {file}.*Restore that file"):
        Direct(tmp_path).write(put("a", name="new"))


@pytest.mark.parametrize(
    ("system", "keys", "message"),
    [
        ('path = "gs://bucket"', "", "must be a folder, or s3://"),
        ('path = "s3://b"\nendpoint_url = "http://127.0.0.1:1"', "", "Set both access_key_id"),
        ('path = "lake"\nendpoint_url = "http://127.0.0.1:1"', "", "Remove the keys for S3"),
        ('path = "lake"', 'columns = { a = "money" }', "cannot have the type 'money'"),
        ('path = "lake"', 'deliver = "changes"', 'Set mode = "history"'),
        ('path = "lake"', 'key = "a.b"', "must name columns"),
    ],
)
def test_mistakes_in_the_file_show_without_a_connection(tmp_path, system, keys, message):
    with pytest.raises(ConfigError, match=message):
        Direct(tmp_path, keys, system)
