"""Import and export: exact round trips, errors with line numbers, and resuming after an interruption."""

from __future__ import annotations

import io
import json
import os
import signal
import subprocess
import sys
import zlib
from collections.abc import Callable
from contextlib import nullcontext
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import Any, BinaryIO
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

import crdtsync
from crdtsync.cli.commands.import_ import OPEN_LINES_MAX, lines_of
from crdtsync.client.objects import Object
from crdtsync.errors import FileInUse, FileThere, InvalidValue, Unavailable
from crdtsync.files import text as text_module
from crdtsync.files.dump.checkpoint import ExportPosition, ImportPosition, exclusive_use, save
from crdtsync.files.dump.export_file import partial_of, resume_export, write_export
from crdtsync.files.dump.formats import Line, from_cell, from_plain, to_cell, to_csv, to_ndjson
from crdtsync.files.dump.importer import BATCH_BYTES, BATCH_OBJECTS, Importer, batches, pieces
from crdtsync.files.dump.source import Options, Source
from crdtsync.files.table import Mark
from crdtsync.rows import jsonform
from tests.cli.conftest import Run
from tests.cli.running import PATIENCE, Process, command, environment
from tests.system.integration.waiting import until

VALUES: list[Any] = [
    None, True, 1, 1.0, 2**70, -0.5, float("inf"), "text", "12", '"quoted"', "", "line\r\nbreak", "\r", b"\0\xff",
    [1, [2]], (1, (2,)), {"a": {"$b": 1}}, datetime(2026, 1, 31, 23, 59, 59, 5), datetime(2026, 1, 31, tzinfo=UTC),
    Decimal("1.50"), UUID(int=5), "\x1b[2J", "é\u0301", date(2026, 1, 31), datetime(2026, 1, 31, 9, 30).time(),
    timedelta(days=-1, microseconds=1), {1, 2}, frozenset({3, (4,)}),
]  # fmt: skip
KEYS = ["plain", 'quo"ted', '"begins', "com,ma", "new\nline", "\r", "é", "=cmd()", " space ", "12", "/", "\x01"]
KEYS += ["007", "-1", "\ufeffmark", "_x0041_", "'=x"]
VALUES += [*KEYS, "TRUE", "1/2", "\0", "@a", "\t=1", "[" * 5000]


def fill(bucket: Any, nested: bool) -> None:
    """Write objects of every type, with every kind of value."""
    for number, value in enumerate(VALUES):
        bucket.lwwregister(f"l{number:02d}").set(value)
        bucket.mvregister(f"m{number:02d}").set(value)
    for key in KEYS:
        bucket.gcounter(key).increment(3)
        bucket.pncounter(key).decrement(4)
        bucket.flag(key).enable()
        bucket.map(f"map {key}").lwwregister(key).set(key)
    hashable = [value for value in VALUES if not isinstance(value, list | dict | set)]
    bucket.orset("elements").update(hashable)
    bucket.gset("elements").update(hashable)
    bucket.pncounter("zero").increment()
    bucket.pncounter("zero").decrement()
    product = bucket.map("product")
    product.lwwregister("").set("the empty field")
    product.orset("tags").update(["a", 1, 1.0, True])
    product.pncounter("stock").increment(5)
    if nested:
        product.map("more").map("and more").flag("deep").enable()


def source_of(data: bytes, **options: Any) -> Source:
    return Source(io.BytesIO(data), "f", Options(**options))


def objects(bucket: Any) -> list[tuple[str, str, str]]:
    return [(item.key, item.type, repr(item.value)) for item in bucket.items()]


def lose_second_reply(patch: pytest.MonkeyPatch) -> None:
    """The node applies an import's second batch, but the import fails."""
    commit, pieces_written = Importer._commit, []

    def commit_and_fail(self: Importer, piece: list[Line]) -> None:
        commit(self, piece)
        pieces_written.append(piece)
        if len(pieces_written) == 2:
            raise Unavailable("The reply was lost.")

    patch.setattr(Importer, "_commit", commit_and_fail)


@pytest.mark.long
@pytest.mark.parametrize("form", ["ndjson", "csv", "tsv", "csv.gz", "xlsx", "parquet"])
def test_export_and_import_round_trip_exactly(run: Run, served: Process, tmp_path: Path, form: str) -> None:
    source, copy = os.environ["CRDTSYNC_BUCKET"], os.environ["CRDTSYNC_BUCKET"] + "-copy"
    with crdtsync.connect(served.addresses["clients"]) as client:
        fill(client.bucket(source), nested=form == "ndjson")
        first, second = tmp_path / f"first.{form}", tmp_path / f"second.{form}"
        done = run("export", "--to", str(first))
        assert (done.code, done.out) == (0, "") and "objects" in done.err
        assert run("import", str(first), "--bucket", copy).code == 0
        assert objects(client.bucket(copy)) == objects(client.bucket(source))
        assert run("export", "--to", str(second), "--bucket", copy).code == 0
        assert second.read_bytes() == first.read_bytes() or form == "xlsx"  # a workbook records when it was saved


def test_field_with_two_types_exports_both_and_imports_one(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "e.ndjson"
    here = "127.0.0.1:0"
    with crdtsync.open(tmp_path / "b") as b:
        b.map("m").lwwregister("x").set("two")
        b.map("m").map("y").flag("inner").enable()
    with crdtsync.open(None, listen=here) as a:
        for name in "xyz":
            a.map("m").flag(name).enable()
        with crdtsync.open(tmp_path / "b", listen=here, join=[a.address]) as b, crdtsync.serve(b) as server:
            b.wait_for(a.token(), PATIENCE)
            done = run("export", "--to", str(file), "--node", server.address, "--bucket", "default")
            assert done.code == 0 and "import skips them): 2." in done.err
    plain = [json.loads(line) for line in file.read_text().splitlines()]
    assert [(one["path"], one["type"], one.get("beside")) for one in plain] == [
        (["x"], "flag", None), (["x"], "lwwregister", "flag"),
        (["y"], "flag", None), (["y", "inner"], "flag", "flag"), (["z"], "flag", None),
    ]  # fmt: skip
    done = run("import", str(file))
    assert done.code == 0 and "holds another type: 2, the first on line 2." in done.err
    assert json.loads(run("get", "m", "--type", "map", "-o", "json").out)["value"] == dict.fromkeys("xyz", True)
    with pytest.raises(InvalidValue, match="a flag and a lwwregister"):
        to_csv(from_plain(jsonform.parse(file.read_text().splitlines()[1])))


@pytest.mark.long
def test_export_and_import_use_standard_streams(run: Run, tmp_path: Path) -> None:
    run("incr", "a", "5")
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    done = command("export", **variables)
    assert done.out == '{"key":"a","type":"pncounter","value":5}\n'
    assert command("import", "-", stdin=done.out, **variables).code == 0
    assert run("get", "a", "--type", "pncounter").out == "10\n"
    assert command("export", "--format", "csv", **variables).out == "key,field,type,value\na,,pncounter,10\n"


@pytest.mark.long
def test_objects_larger_than_a_message_round_trip(run: Run, served: Process, tmp_path: Path) -> None:
    """An object larger than a response or a batch is read in pages and written in chunks."""
    file = tmp_path / "large.ndjson"
    elements = [f"{number:060000d}" for number in range(150)]
    lines = [{"key": "large", "type": "orset", "value": elements}]
    lines += [{"key": "many", "type": "gset", "value": list(range(60_000))}]
    lines += [
        {"key": "map", "path": ["f"], "type": "gset", "value": elements},
        {"key": "z", "type": "flag", "value": True},
    ]
    file.write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines))
    assert run("import", str(file)).code == 0
    assert run("export", "--to", str(tmp_path / "again.ndjson")).code == 0
    assert (tmp_path / "again.ndjson").read_text() == file.read_text()
    listed = run("scan", "-o", "ndjson")
    assert [json.loads(line).get("omitted", False) for line in listed.out.splitlines()] == [True, False, True, False]
    assert "crdtsync export" in listed.err


# ---- invalid files


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("{", "Not JSON"),
        ("[1]", "JSON array to such lines, use jq"),
        ('{"key":1,"type":"flag","value":true}', '"key" must be a string'),
        ('{"key":"k","path":"f","type":"flag","value":true}', '"path" a list'),
        ('{"key":"k","type":"list","value":[]}', "Unknown type 'list'"),
        ('{"key":"k","type":"map","value":{}}', "a map as its fields"),
        ('{"key":"k","type":"gcounter","value":-1}', "a non-negative integer"),
        ('{"key":"k","type":"pncounter","value":true}', "an integer"),
        ('{"key":"k","type":"orset","value":"a"}', "a list"),
        ('{"key":"k","type":"flag","value":1}', "true or false"),
        ('{"key":"k","type":"lwwregister","value":{"$nope":1}}', "$nope"),
        ('{"key":"k","type":"mvregister","value":[1,2]}', "2 values"),
        ('{"key":"","type":"flag","value":true}', "A key is empty"),
        ('{"key":"k","type":"orset","value":[[1]]}', "cannot be hashed"),
    ],
)
def test_invalid_line_is_reported_and_its_batch_is_not_written(
    run: Run, tmp_path: Path, line: str, message: str
) -> None:
    file = tmp_path / "wrong.ndjson"
    file.write_text('{"key":"first","type":"flag","value":true}\n\n' + line + "\n")
    done = run("import", str(file))
    assert (done.code, done.out) == (5, ""), done.err
    assert f"{file}" in done.err and "ine 3: " in done.err and message in done.err
    assert run("keys").out == ""
    checked = run("import", str(file), "--dry-run")
    assert checked.code == 5 and f"{file}" in checked.err and "ine 3: " in checked.err and message in checked.err


def test_batches_before_an_invalid_line_are_written(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "wrong.ndjson"
    good = (f'{{"key":"k{number}","type":"flag","value":true}}\n' for number in range(BATCH_OBJECTS + 1))
    file.write_text("".join(good) + "{\n")
    assert run("import", str(file)).code == 5
    assert len(run("keys").out.splitlines()) == BATCH_OBJECTS


@pytest.mark.parametrize("options", [(), ("--key-column", "key"), ("--growing",)])
def test_text_that_is_not_utf8_is_refused_before_the_first_batch(run: Run, tmp_path: Path, options: Any) -> None:
    file = tmp_path / "f.csv"
    rows = "".join(f"k{number},lwwregister,x\n" for number in range(BATCH_OBJECTS + 1))
    file.write_text(f"key,type,value\n{rows}town,lwwregister,Łódź\n", "cp1250")
    done = run("import", str(file), *options)
    assert done.code == 5 and f"{file}: Line {BATCH_OBJECTS + 3} is not UTF-8" in done.err and "--encoding" in done.err
    assert run("keys").out == ""
    assert run("import", str(file), *options, "--encoding", "cp1250").code == 0 and "Łódź" in run("get", "town").out


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "first row"),
        ("key,key\n", "first row"),
        ("key,value\n", "no column type"),
        ("key,type,value\nk,flag\n", "line 2: The row has 2 cells; the first row has 3"),
        ('key,type,value\nk,lwwregister,"a" b\n', "line 2: Invalid CSV"),
        ("key,type,value\nk,gcounter,x\n", "line 2: The value of a gcounter"),
        ("key,type,value\nk,mvregister,x\nk,mvregister,y\n", "Lines 2 and 3 set the same mvregister"),
    ],
)
def test_invalid_csv_is_rejected(run: Run, tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "t.csv").write_text(text)
    done = run("import", str(tmp_path / "t.csv"))
    assert (done.code, done.out) == (5, "") and message in done.err, done.err


@pytest.mark.parametrize(
    "text",
    [
        "key;type;value\nk;flag;TRUE\n;;\nl;lwwregister;1,5\n",
        "key\ttype\tvalue\nk\tflag\ttrue\nl\tlwwregister\t1,5\n",
        'key, type, value\nk, flag, FALSE\n  \nl, lwwregister, "1,5"\n',
        ' Key,TYPE ,Value\rk,Flag,True\rl,lwwregister,"1,5"\r',
        '"key","a;b",type,value\nk,,flag,true\nl,,lwwregister,"1,5"\n',
    ],
)
def test_common_csv_dialects_are_accepted(text: str) -> None:
    first, second = [line.object for line in source_of(text.encode()).lines()]
    assert (first.key, first.value) == ("k", "FALSE" not in text) and second == Object("l", (), "lwwregister", "1,5")


def test_key_column_imports_each_row_as_a_map(run: Run, tmp_path: Path) -> None:
    (tmp_path / "products.csv").write_text("\ufeffsku,name,price\n1,Widget,12\n2,,\n007,Ünit,1e3\n")
    wide = ("import", str(tmp_path / "products.csv"), "--key-column", "sku", "--key-prefix", "product:")
    assert run(*wide).code == 0
    assert run("keys").out == "product:007\nproduct:1\n"
    assert json.loads(run("get", "product:1", "--type", "map", "-o", "json").out)["value"] == {
        "name": "Widget", "price": "12",
    }  # fmt: skip
    assert run(*wide, "--json").code == 0
    assert json.loads(run("get", "product:007", "-f", "price", "-o", "json").out)[0]["value"] == 1000.0
    assert run("import", str(tmp_path / "products.csv"), "--key-column", "nope").code == 5
    (tmp_path / "products.tsv").write_text("sku\tprice\n\t1\n")
    assert "line 2: The row has no key" in run("import", str(tmp_path / "products.tsv"), *wide[2:]).err


@pytest.mark.parametrize(
    "text", ['"key","type","value"\n"k","flag","true"\n', '{"key":"k","type":"flag","value":true}\n']
)
def test_byte_order_mark_is_ignored(run: Run, tmp_path: Path, text: str) -> None:
    file = tmp_path / ("f.csv" if text.startswith('"') else "f.ndjson")
    file.write_text(f"\ufeff{text}", "utf-8")
    done = run("import", str(file), "--resume", str(tmp_path / "position"))
    assert done.code == 0 and run("keys").out == "k\n", done.err
    with file.open("a") as more:
        more.write(text.splitlines()[-1].replace('"k"', '"l"') + "\n")
    assert run("import", str(file), "--resume", str(tmp_path / "position")).code == 0
    assert run("keys").out == "k\nl\n"


def test_export_does_not_overwrite_without_force(run: Run, tmp_path: Path) -> None:
    run("incr", "a")
    (tmp_path / "e").write_text("precious")
    done = run("export", "--to", str(tmp_path / "e"))
    assert done.code == 2 and "--force" in done.err and (tmp_path / "e").read_text() == "precious"
    assert run("export", "--to", str(tmp_path / "e"), "--force").code == 0
    assert run("export", "--resume", str(tmp_path / "p")).code == 2
    done = run("export", "-o", str(tmp_path / "new"))
    assert done.code == 2 and "--to FILE" in done.err and not (tmp_path / "new").exists()
    assert run("export", "-o", "csv", "--to", str(tmp_path / "new")).code == 0
    assert (tmp_path / "new").read_text().startswith("key,field,type,value")
    assert run("import", str(tmp_path / "absent")).code == 2


@pytest.mark.parametrize("output", [["-o", "csv"], ["--output", "json"]])
def test_import_rejects_the_output_option(run: Run, tmp_path: Path, output: list[str]) -> None:
    (tmp_path / "e").write_text('{"key":"k","type":"pncounter","value":1}\n')
    done = run("import", *output, str(tmp_path / "e"))
    assert done.code == 2 and output[0] in done.err and run("keys").out == ""


# ---- interrupting and resuming

COUNT = 10_000
FED = 5_250  # lines fed to an import before it is interrupted: ten and a half batches


def write_counters(path: Path, count: int) -> None:
    """Write a file of counters, whose values reveal any line that is imported twice."""
    lines = (f'{{"key":"k{number:06d}","type":"pncounter","value":{number + 1}}}\n' for number in range(count))
    path.write_text("".join(lines))


def interrupt_import(number: int, lines: list[bytes], fed: Callable[[], bool], *arguments: str) -> int:
    """Pipe `lines` to an import, send it a signal once `fed()` is true, and return its exit code."""
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    process = subprocess.Popen(
        [sys.executable, "-m", "crdtsync", "import", "-", *arguments], stdin=subprocess.PIPE, stderr=subprocess.PIPE,
        env={**environment(), **variables},
    )  # fmt: skip
    assert process.stdin is not None
    process.stdin.write(b"".join(lines))
    process.stdin.flush()
    until(lambda: process.poll() is not None or fed(), PATIENCE)
    assert fed()
    process.send_signal(number)
    process.wait(PATIENCE)
    _, err = process.communicate(timeout=PATIENCE)
    assert b"Traceback" not in err
    return process.returncode


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM])
def test_killed_import_resumes_exactly_where_it_stopped(run: Run, served: Process, tmp_path: Path, number: int) -> None:
    file, position = tmp_path / "numbers.ndjson", tmp_path / "position"
    write_counters(file, COUNT)
    with crdtsync.connect(served.addresses["clients"]) as client:
        bucket = client.bucket(os.environ["CRDTSYNC_BUCKET"])
        last = bucket.pncounter(f"k{FED // 500 * 500 - 1:06d}")
        lines = file.read_bytes().splitlines(keepends=True)[:FED]
        code = interrupt_import(number, lines, lambda: last.exists, "--resume", str(position))
        assert code == {signal.SIGINT: 130, signal.SIGTERM: 143}.get(number, -number)
        assert not bucket.pncounter(f"k{FED:06d}").exists
        done = run("import", str(file), "--resume", str(position))
        assert done.code == 0, done.err
        assert [item.value for item in bucket.items()] == list(range(1, COUNT + 1))
        again = run("import", str(file), "--resume", str(position))
        assert again.code == 0 and "Imported 0 objects" in again.err
        with file.open("a") as more:
            more.write('{"key":"more","type":"pncounter","value":1}\n')
        assert "Imported 1 object " in run("import", str(file), "--resume", str(position)).err


def test_position_file_is_tied_to_its_input_node_and_bucket(run: Run, served: Process, tmp_path: Path) -> None:
    file, position = tmp_path / "numbers.ndjson", str(tmp_path / "position")
    write_counters(file, 3)
    assert run("import", str(file), "--resume", position).code == 0
    assert run("import", str(file), "--resume", position, "--bucket", "another").code == 2
    with crdtsync.open(None, name="other") as other, crdtsync.serve(other) as server:
        elsewhere = run("import", str(file), "--resume", position, "--node", server.address)
    assert elsewhere.code == 2 and "served" in elsewhere.err
    file.write_text(file.read_text().replace("k000002", "k000003"))
    done = run("import", str(file), "--resume", position)
    assert done.code == 5 and "not the one whose first 3 lines" in done.err
    Path(position).write_text("{}")
    assert run("import", str(file), "--resume", position).code == 5


@pytest.mark.long
def test_resume_detects_a_replaced_input_file(run: Run, tmp_path: Path) -> None:
    """The replacement is detected even though the last imported row is at the same offset in both files."""
    file, position = tmp_path / "hits.csv", tmp_path / "position"
    old, new = ("key,type,value\n" + "".join(f"{key},gcounter,1\n" for key in keys) for keys in ("aab", "cabcc"))
    file.write_text(old)
    assert run("import", str(file), "--resume", str(position), "--growing").code == 0
    file.write_text(new)
    done = run("import", str(file), "--resume", str(position), "--growing")
    assert done.code == 5 and "not the one whose first 4 lines" in done.err
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    piped = command("import", "-", "--format", "csv", "--resume", str(position), stdin=new, **variables)
    assert piped.code == 5 and "not the one whose first 4 lines" in piped.err
    kept = json.loads(position.read_text())
    del kept["start"]  # as older versions wrote it
    position.write_text(json.dumps(kept))
    file.write_text(old + "d,gcounter,1\n")
    assert run("import", str(file), "--resume", str(position)).code == 0 and run("keys").out == "a\nb\nd\n"
    assert json.loads(position.read_text())["start"] == zlib.crc32(file.read_bytes())


class UnseekableFile(io.BytesIO):
    """A file that cannot seek, like a pipe."""

    def seekable(self) -> bool:
        return False


@pytest.mark.parametrize("checked", [0, 30, 47, 1000])
@pytest.mark.parametrize("kind", [io.BytesIO, UnseekableFile])
@pytest.mark.long
def test_resume_checks_the_start_and_end_of_the_imported_data(
    monkeypatch: pytest.MonkeyPatch, checked: int, kind: type[io.BytesIO]
) -> None:
    monkeypatch.setattr(text_module, "CHECKED_BYTES", checked)
    monkeypatch.setattr("crdtsync.files.stream.CHUNK", 7)
    head, row = b"key,type,value\n", b"k,gcounter,1\n"
    text = head + 5 * row
    lines = list(source_of(text).lines())
    for done, line in enumerate(lines, 1):
        mark = Mark(*line[1:])
        assert list(Source(kind(text), "f", Options()).lines(mark)) == lines[done:]
        for at in range(len(head), line.end):
            seen = at < checked or at >= line.end - line.length
            with pytest.raises(InvalidValue, match="not the one") if seen else nullcontext():
                list(Source(kind(text[:at] + b"x" + text[at + 1 :]), "f", Options()).lines(mark))


def test_concurrent_runs_cannot_share_a_position_file(run: Run, tmp_path: Path) -> None:
    """They cannot share an output file either, because each would resume the other's work."""
    file, position, out = tmp_path / "f.ndjson", tmp_path / "position", tmp_path / "out"
    write_counters(file, 3)
    imports = ("import", str(file), "--resume", str(position))
    exports = ("export", "--to", str(out), "--force", "--resume", str(position))
    for arguments, used in ((imports, position), (exports, position), (exports, partial_of(out))):
        with exclusive_use(used):
            done = run(*arguments)
            assert done.code == 1 and f"{used} is in use" in done.err
            assert run("keys").out == "" and not position.exists() and not out.exists()
    assert run(*imports).code == 0
    position.unlink()
    assert run(*exports).code == 0
    assert sorted(path.name for path in tmp_path.iterdir()) == ["f.ndjson", "out"]


def test_lock_file_removed_during_locking_is_not_acquired(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fcntl.flock", lambda *_: (tmp_path / "f.lock").unlink())  # the previous run ends right now
    with pytest.raises(FileInUse), exclusive_use(tmp_path / "f"):
        pass


COMPLETE_FILES = {
    "csv": "key,field,type,value\na,,pncounter,1\n",
    "ndjson": '{"key":"a","type":"pncounter","value":1}\n',
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("form", "half", "rest", "read"),
    [
        ("csv", "b,,pncounter,12", "3\n", 123),
        ("csv", "b,,lwwregister,é", "e\n", "ée"),
        ("csv", 'b,,lwwregister,"x\n', 'y"\n', "x\ny"),
        ("ndjson", '{"key":"b","type":"pncounter","value":12', "3}\n", 123),
        ("ndjson", '{"key":"b","type":"lwwregister","value":"é', 'e"}\n', "ée"),
    ],
)
def test_partially_written_row_is_left_for_the_next_run(
    run: Run, served: Process, tmp_path: Path, form: str, half: str, rest: str, read: Any
) -> None:
    file, arguments = tmp_path / f"f.{form}", ("--resume", str(tmp_path / "position"))
    complete = COMPLETE_FILES[form].encode()
    with crdtsync.connect(served.addresses["clients"]) as client:
        bucket = client.bucket(os.environ["CRDTSYNC_BUCKET"])
        for end in range(1, len(half.encode()) + 1):  # also cuts inside a multi-byte character
            file.write_bytes(complete + half.encode()[:end])
            done = run("import", str(file), *arguments, "--growing")
            assert done.code == 0 and f"line {complete.count(10) + 1}: " in done.err, done.err
        assert [item.value for item in bucket.items()] == [1]
        done = run("import", str(file), *arguments)
        assert done.code == 5 and "--growing" in done.err and ("--finished" in done.err) == (half[-1] != "\n")
        file.write_bytes(complete + (half + rest).encode())
        assert run("import", str(file), *arguments).code == 0
        assert [item.value for item in bucket.items()] == [1, read]


def test_unclosed_quote_in_a_growing_file_is_reported(run: Run, tmp_path: Path) -> None:
    file, rows = tmp_path / "f.csv", 'key,type,value\na,flag,true\nb,lwwregister,"5 inch\n'
    for following, code in ((0, 0), (OPEN_LINES_MAX, 0), (OPEN_LINES_MAX + 1, 5)):
        file.write_text(rows + "c,flag,true\n" * following)
        done = run("import", str(file), "--resume", str(tmp_path / "position"), "--growing")
        assert done.code == code and f"{file}, line 3: A quote in this row is still open" in done.err, done.err
        assert f"line {3 + following:,}; these lines were skipped" in done.err and run("keys").out == "a\n"
    file.write_text(file.read_text().replace("5 inch", '5"" wide"'))
    assert run("import", str(file), "--resume", str(tmp_path / "position"), "--growing").code == 0
    assert run("keys").out == "a\nb\nc\n"


@pytest.mark.long
def test_growing_csv_with_an_incomplete_header_is_accepted(run: Run, tmp_path: Path) -> None:
    file, position = tmp_path / "f.csv", str(tmp_path / "position")
    text = '"key","type","val\nue",value\na,flag,,true\n'
    for end in range(text.index("a,flag")):
        file.write_text(text[:end])
        done = run("import", str(file), "--resume", position, "--growing")
        assert done.code == 0 and ("line 1: " in done.err) == (end > 0), done.err
    assert run("import", str(file), "--resume", position).code == 5
    assert run("import", str(file), "--resume", position, "--finished").code == 0
    file.write_text(text)
    assert run("import", str(file), "--resume", position, "--growing").code == 0 and run("keys").out == "a\n"
    file.write_text("")  # the file has been replaced
    assert run("import", str(file), "--resume", position, "--growing").code == 5


@pytest.mark.parametrize("form", ["csv", "ndjson"])
def test_complete_file_needs_no_trailing_newline(run: Run, tmp_path: Path, form: str) -> None:
    file, position = tmp_path / f"f.{form}", str(tmp_path / "position")
    text = COMPLETE_FILES[form].rstrip("\n")
    file.write_text(text)
    assert "Imported 1 object " in run("import", str(file), "--bucket", f"without-{form}").err
    done = run("import", str(file), "--resume", position, *(["--finished"] if form == "csv" else []))
    assert done.code == 0 and "Imported 1 object " in done.err  # a JSON object is self-delimiting
    file.write_text(f"{text}\r\n" + text.splitlines()[-1].replace("a", "b", 1) + "\n{")
    done = run("import", str(file), "--resume", position)
    assert done.code == 5 and "Imported 1 object " in done.err and f"line {text.count(chr(10)) + 3}: " in done.err
    assert run("keys").out == "a\nb\n"


def test_last_line_that_grows_after_import_is_reported(run: Run, tmp_path: Path) -> None:
    file, position = tmp_path / "f.csv", str(tmp_path / "position")
    file.write_text("sku,price\n1,12")
    wide = ("import", str(file), "--key-column", "sku", "--resume", position)
    assert run(*wide, "--finished").code == 0
    file.write_text("sku,price\n1,12.50,1\n")
    done = run(*wide)
    assert done.code == 5 and "Line 2 has grown" in done.err


@pytest.mark.long
def test_killed_export_resumes_where_it_stopped(run: Run, served: Process, tmp_path: Path) -> None:
    file, out, position = tmp_path / "numbers.ndjson", tmp_path / "out.ndjson", tmp_path / "position"
    write_counters(file, COUNT)
    assert run("import", str(file)).code == 0
    arguments = ("export", "--to", str(out), "--resume", str(position))
    from crdtsync.files.dump import exporter

    kept: list[ExportPosition] = []

    def stop(at: int) -> None:
        if at > COUNT // 2:
            raise KeyboardInterrupt

    partial = tmp_path / "out.ndjson.partial"
    with crdtsync.connect(served.addresses["clients"]) as client, partial.open("wb") as half:
        where = ExportPosition(prefix="", bucket=os.environ["CRDTSYNC_BUCKET"], format="ndjson")
        interval, exporter.SAVE_INTERVAL = exporter.SAVE_INTERVAL, 0.0
        try:
            with pytest.raises(KeyboardInterrupt):
                exporter.export(client.bucket(where.bucket), half, where, lambda at: kept.append(at), stop)
        finally:
            exporter.SAVE_INTERVAL = interval
    save(position, kept[-1])
    with partial.open("ab") as half:
        half.write(b'{"key":"k01500')  # part of a page written after the saved position
    assert run(*arguments, "--bucket", "another").code == 2
    complete = partial.read_bytes()
    partial.write_bytes(complete[:100])
    done = run(*arguments)
    assert done.code == 5 and "shorter than the position file" in done.err
    partial.write_bytes(complete)
    assert not out.exists()
    done = run(*arguments)
    assert done.code == 0 and "Resuming after" in done.err
    assert out.read_bytes() == file.read_bytes()
    assert not position.exists() and not partial.exists()


def interrupted_writer(at: int) -> Callable[[BinaryIO], None]:
    """Return a writer that writes `at` bytes and then raises KeyboardInterrupt."""

    def write(file: BinaryIO) -> None:
        file.write(b"x" * at)
        raise KeyboardInterrupt

    return write


def test_failed_export_keeps_the_existing_file_and_cleans_up(tmp_path: Path) -> None:
    target = tmp_path / "e"
    target.write_text("precious")
    target.chmod(0o640)
    with pytest.raises(KeyboardInterrupt):
        write_export(target, True, interrupted_writer(100_000))
    assert [path.name for path in tmp_path.iterdir()] == ["e"] and target.read_text() == "precious"
    write_export(target, True, lambda file: None)
    assert target.read_bytes() == b"" and target.stat().st_mode & 0o777 == 0o640
    with pytest.raises(FileThere):  # the target was created while the export ran
        write_export(tmp_path / "new", False, lambda file: (tmp_path / "new").write_text("another's") and None)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["e", "new"]


def test_export_resumes_after_a_kill_at_any_stage(run: Run, tmp_path: Path) -> None:
    """The stages: before the first position is saved, and before, during and after the final rename."""
    run("incr", "a")
    out, kept = tmp_path / "out", tmp_path / "position"
    partial = tmp_path / "out.partial"
    arguments = ("export", "--to", str(out), "--resume", str(kept))
    fresh = ExportPosition(prefix="", bucket=os.environ["CRDTSYNC_BUCKET"], format="ndjson")
    with pytest.raises(KeyboardInterrupt):
        resume_export(out, False, fresh, False, lambda at: save(kept, at), interrupted_writer(50))
    assert kept.exists() and partial.exists() and not out.exists()
    kept.unlink()
    done = run(*arguments)
    assert done.code == 2 and "out.partial" in done.err  # the partial file may belong to another export
    assert run(*arguments, "--force").code == 0
    expected = out.read_bytes()
    assert expected == b'{"key":"a","type":"pncounter","value":1}\n' and not partial.exists()

    finished = msgspec.structs.replace(fresh, done=True, end=len(expected))
    save(kept, finished)  # killed after the rename
    assert run(*arguments).code == 0 and out.read_bytes() == expected and not kept.exists()
    save(kept, finished)  # killed between linking the new name and unlinking the old one
    partial.hardlink_to(out)
    assert run(*arguments).code == 0 and out.read_bytes() == expected and not partial.exists()
    save(kept, finished)  # killed before the rename
    out.rename(partial)
    assert run(*arguments).code == 0 and out.read_bytes() == expected and not partial.exists()


def test_forced_export_writes_into_a_pipe_without_replacing_it(run: Run, tmp_path: Path) -> None:
    run("incr", "a")
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with open(os.open(pipe, os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0) as reader:
        assert run("export", "--to", str(pipe), "--force").code == 0
        assert reader.read(1000) == b'{"key":"a","type":"pncounter","value":1}\n'
    assert pipe.is_fifo()


@pytest.mark.parametrize("head", ["", "key,field,type,value\n"])
def test_unterminated_object_is_rejected_without_buffering_it(run: Run, tmp_path: Path, head: str) -> None:
    """The object is unterminated because a newline is missing or a quote is not closed."""
    file = tmp_path / ("f.csv" if head else "f.ndjson")
    good = "a,,pncounter,1\n" if head else '{"key":"a","type":"pncounter","value":1}\n'
    endless = 'b,,lwwregister,"' + "x,y\n" * 400 if head else '{"key":"' + "x" * 2000
    file.write_text(head + good + endless)
    done = run("import", str(file), "--line-bytes-max", "1000")
    assert done.code == 5 and "--line-bytes-max" in done.err, done.err
    assert f"{file}, line " in done.err and "larger than 1,000 bytes" in done.err
    assert run("keys").out in ("a\n", "")  # as with any invalid line
    assert run("import", str(file), "--line-bytes-max", "0").code == 2
    assert run("import", str(file), "--dry-run", "--line-bytes-max", "1000").code == 5
    endless_pipe = UnseekableFile((head + good + endless * 5000).encode())
    with pytest.raises(InvalidValue, match="larger than 1,000 bytes"):
        list(Source(endless_pipe, "f", Options(row_max=1000, line_max=1000)).lines())
    assert endless_pipe.tell() <= 2 * 2**20 < len(endless_pipe.getvalue())


# ---- unit tests


@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=20) | st.integers() | st.none())
def test_csv_cell_round_trips(value: Any) -> None:
    again = from_cell(to_cell(value))
    assert (type(again), again) == (type(value), value)


@given(st.lists(st.tuples(st.integers(1, BATCH_BYTES * 2), st.booleans()), max_size=50), st.integers(1, 5), st.data())
def test_batch_boundaries_do_not_depend_on_the_resume_point(sizes: Any, objects: int, data: st.DataObject) -> None:
    lines, end = [], 0
    for number, (size, same) in enumerate(sizes):
        end += 0 if same and lines else size
        lines.append(Line(Object("k", (), "flag", True), number, end, size, 0))
    complete = list(batches(lines, objects, BATCH_BYTES))
    assert [line for batch in complete for line in batch] == lines
    if complete:
        begin = data.draw(st.integers(0, len(complete) - 1))
        rest = [line for batch in complete[begin:] for line in batch]
        assert list(batches(rest, objects, BATCH_BYTES)) == complete[begin:]
        for before, after in pairwise(complete):
            assert before[-1].end != after[0].end


def test_a_cell_may_be_as_large_as_a_value() -> None:
    for value in ("x" * 2**20, b"\0" * 2**20):
        text = to_csv(Object("k", (), "lwwregister", value))
        (line,) = source_of(b"key,field,type,value\r\n" + text.encode()).lines()
        assert line.object.value == value


class InterruptTracer:
    """A trace function that raises KeyboardInterrupt before the nth executed line of `Importer._write`."""

    def __init__(self, left: int) -> None:
        self.left = left

    def __call__(self, frame: Any, event: str, argument: Any) -> Any:
        return self.line if frame.f_code is Importer._write.__code__ else None

    def line(self, frame: Any, event: str, argument: Any) -> Any:
        if event == "line":
            self.left -= 1
            if self.left == 0:
                raise KeyboardInterrupt
        return self.line


def test_import_interrupted_at_any_line_applies_nothing_twice() -> None:
    text = b"".join(to_ndjson(Object("k", (), "gcounter", 10**each)).encode() for each in range(6))
    interrupted, number = 0, 0
    while interrupted == number:
        number += 1
        with crdtsync.open(None) as node:
            saved = [ImportPosition(node=node.name, bucket="default", batch_objects=2, batch_bytes=2**20)]

            def go(node: Any = node, saved: Any = saved) -> None:
                lines = lines_of(source_of(text), saved[-1])
                keep = lambda position: saved.append(replace(position))  # noqa: E731
                Importer(node, replace(saved[-1]), keep, lambda *_: None).run(lines)

            before = sys.gettrace()
            sys.settrace(InterruptTracer(number))
            try:
                go()
            except KeyboardInterrupt:
                interrupted += 1
            finally:
                sys.settrace(before)
            go()
            assert node.gcounter("k").value == 111_111, f"interrupted before line {number}"
    assert interrupted > 10


def test_lines_appended_after_an_unconfirmed_batch_are_imported() -> None:
    text = b"".join(to_ndjson(Object("k", (), "gcounter", 10**each)).encode() for each in range(12))
    ends = [at + 1 for at, byte in enumerate(text) if byte == 10]
    for first, last in ((ends[2], ends[4]), (ends[2] - 1, ends[4]), (ends[2], ends[11]), (ends[6], ends[11])):
        with crdtsync.open(None) as node:
            saved = [ImportPosition(node=node.name, bucket="default", batch_objects=5, batch_bytes=2**20)]
            for end in (first, last):
                lines = lines_of(source_of(text[:end]), saved[-1])
                Importer(node, saved[-1], lambda position: saved.append(replace(position)), lambda *_: None).run(lines)  # noqa: B023
                del saved[2:]  # simulates a kill after the batches were written, but before their position was saved
            assert node.gcounter("k").value == int("1" * text[:last].count(b"\n"))


def test_large_set_is_written_in_chunks() -> None:
    elements = ["x" * 100_000 + str(number) for number in range(12)]
    line = Line(Object("k", (), "orset", elements), 1, 2 * BATCH_BYTES, 2 * BATCH_BYTES, 0)
    parts = list(pieces([line], BATCH_BYTES))
    assert [element for (part,) in parts for element in part.object.value] == elements
    assert len(parts) == 3 and all(len(part.object.value) <= 5 for (part,) in parts)


def test_lines_record_their_number_and_end_offset() -> None:
    one = Object("a", (), "lwwregister", "x\r\ny")
    raw = ("key,field,type,value\r\n" + to_csv(one) + to_csv(one)).encode()
    lines = list(source_of(raw).lines())
    assert [line.object for line in lines] == [one, one]
    assert [(line.number, line.end) for line in lines] == [(3, (len(raw) + 22) // 2), (5, len(raw))]
    assert from_plain(jsonform.parse(to_ndjson(one))) == one
