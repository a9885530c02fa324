"""A truncated, altered, reordered or forged backup is rejected, and nothing is restored."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from crdtsync.backup import content, framing, restore, verify
from crdtsync.backup.reader import Backup
from crdtsync.errors import BackupDamaged, BackupMismatch, UnsupportedFormat
from tests.backup.helpers import SECONDS, opened, tombstones_collected
from tests.lengths import first_few
from tests.system.integration.waiting import until


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """Return a small full backup, and an incremental one on top of it that lists kept rows."""
    place = tmp_path_factory.mktemp("sound")
    with opened(None, name="n") as node:
        node.orset("s").update(range(12))
        node.pncounter("c").increment()
        node.lwwregister("r").set("x" * 50)
        node.backup(place / "full")
        node.orset("s").discard(3)
        node.orset("s").add("new")
        until(tombstones_collected(node), SECONDS)
        summary = node.backup(place / "more", since=place / "full")
        assert summary.kept and summary.rows
    return place / "full", place / "more"


def test_non_regular_file_is_rejected_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    for path in (tmp_path / "pipe", tmp_path, Path("/dev/zero")):
        assert_rejected(path, [])


def assert_rejected(path: Path, others: list[Path]) -> None:
    """Assert that verify and restore both reject the file, and that the target has at most a lock file."""
    report = verify(path)
    assert not report.ok and str(path) in report.problems[0]
    target = path.parent / "target"
    with pytest.raises((BackupDamaged, UnsupportedFormat)):
        restore([*others, path], target, new_cluster=True)
    assert not target.exists() or [entry.name for entry in target.iterdir()] == ["lock"]


@pytest.mark.parametrize("which", first_few([0, 1]))
def test_file_truncated_at_any_byte_is_rejected(files: tuple[Path, Path], tmp_path: Path, which: int) -> None:
    data, others = files[which].read_bytes(), list(files[:which])
    for length in range(len(data)):
        (tmp_path / "b").write_bytes(data[:length])
        if length % 97 == 0:
            assert_rejected(tmp_path / "b", others)
        else:
            assert not verify(tmp_path / "b").ok, length
    (tmp_path / "b").write_bytes(data + b"\0")
    assert_rejected(tmp_path / "b", others)


@pytest.mark.parametrize("which", first_few([0, 1]))
def test_bit_flip_at_any_byte_is_rejected(files: tuple[Path, Path], tmp_path: Path, which: int) -> None:
    rng, data, others = random.Random(which), files[which].read_bytes(), list(files[:which])
    for at in range(len(data)):
        (tmp_path / "b").write_bytes(data[:at] + bytes((data[at] ^ 1 << rng.randrange(8),)) + data[at + 1 :])
        if at % 97 == 0:
            assert_rejected(tmp_path / "b", others)
        else:
            assert not verify(tmp_path / "b").ok, at


def frames(data: bytes) -> list[bytes]:
    """Split a file into its raw records."""
    at, found = len(framing.MAGIC), []
    while at < len(data):
        end = at + framing.HEAD.size + framing.HEAD.unpack_from(data, at)[0]
        found.append(data[at:end])
        at = end
    return found


def test_missing_repeated_or_reordered_records_are_rejected(files: tuple[Path, Path], tmp_path: Path) -> None:
    data = files[0].read_bytes()
    parts = frames(data)
    assert framing.MAGIC + b"".join(parts) == data
    for at in range(len(parts) - 1):
        for changed in (
            parts[:at] + parts[at + 1 :],
            parts[:at] + parts[at : at + 1] * 2 + parts[at + 1 :],
            [*parts[:at], parts[at + 1], parts[at], *parts[at + 2 :]],
        ):
            (tmp_path / "b").write_bytes(framing.MAGIC + b"".join(changed))
            assert not verify(tmp_path / "b").ok


def test_newer_format_is_reported_as_unsupported(files: tuple[Path, Path], tmp_path: Path) -> None:
    (tmp_path / "b").write_bytes(b"CRDTBKP2" + files[0].read_bytes()[8:])
    assert "format" in verify(tmp_path / "b").problems[0]
    with pytest.raises(UnsupportedFormat):
        restore(tmp_path / "b", tmp_path / "r")


# -- files with valid checksums but invalid content


def forge(path: Path, target: Path, change: Callable[[list[tuple[int, Any]]], None]) -> None:
    """Copy a backup to `target` with modified payloads, and with valid framing and totals."""
    with open(path, "rb") as file:
        reader, records = framing.RecordReader(file, str(path), path.stat().st_size), []
        while not records or records[-1][0] != framing.END:
            record = reader.next()
            records.append((record.kind, msgspec.msgpack.decode(record.payload)))
    change(records)
    framer, out, rows, kept = framing.RecordWriter(), framing.MAGIC, 0, 0
    for kind, payload in records:
        if kind == framing.END:
            payload = [framer.records, rows, kept, framer.digest()]
        rows += payload[2] if kind == framing.ROWS else 0
        kept += payload[3] if kind == framing.KEPT else 0
        out += framer.record(kind, msgspec.msgpack.encode(payload))
    target.write_bytes(out)


def payload_of(records: list[tuple[int, Any]], kind: int) -> Any:
    return next(payload for found, payload in records if found == kind)


def lower_the_clock(records: list[tuple[int, Any]]) -> None:
    clock = payload_of(records, framing.CONTENTS)[0][2]
    clock[1] -= 1


def wrong_digest(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.CONTENTS)[0][5] = b"\1" * 16


def wrong_count(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.CONTENTS)[0][6] += 1


def floor_beyond_the_clock(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.CONTENTS)[0][4 - 1] = [77, 5]


def impossible_stamp_floor(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.CONTENTS)[0][4] = 2**64 - 1


def actor_zero(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.ROWS)[1][0] = 0


def rows_of_no_section(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.ROWS)[0] = 9


def altered_columns(records: list[tuple[int, Any]]) -> None:
    rows = payload_of(records, framing.ROWS)
    rows[4] = rows[4][:-1]


def no_cluster(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.HEADER)["cluster"] = 0


def impossible_settings(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.HEADER)["settings"]["key_bytes_max"] = 100_000


def two_sections_of_one_name(records: list[tuple[int, Any]]) -> None:
    contents = payload_of(records, framing.CONTENTS)
    contents.append(contents[0])


def kept_in_a_full_backup(records: list[tuple[int, Any]]) -> None:
    records.insert(-1, (framing.KEPT, [0, b"", [], 0, b""]))


FORGERIES = [
    lower_the_clock, wrong_digest, wrong_count, floor_beyond_the_clock, impossible_stamp_floor, actor_zero,
    rows_of_no_section, altered_columns, no_cluster, impossible_settings, two_sections_of_one_name,
    kept_in_a_full_backup,
]  # fmt: skip


@pytest.mark.parametrize("change", FORGERIES, ids=lambda change: change.__name__)
def test_inconsistent_contents_are_rejected(
    files: tuple[Path, Path], tmp_path: Path, change: Callable[[list[tuple[int, Any]]], None]
) -> None:
    forge(files[0], tmp_path / "same", lambda records: None)
    assert verify(tmp_path / "same").ok
    forge(files[0], tmp_path / "b", change)
    assert not verify(tmp_path / "b").ok


def kept_list_missing(records: list[tuple[int, Any]]) -> None:
    records[:] = [record for record in records if record[0] != framing.KEPT]


def kept_record_after_the_last(records: list[tuple[int, Any]]) -> None:
    records.insert(-1, (framing.KEPT, [0, b"", [], 0, b""]))


def kept_flag_cleared(records: list[tuple[int, Any]]) -> None:
    payload_of(records, framing.CONTENTS)[0][7] = False


@pytest.mark.parametrize(
    "change", [kept_list_missing, kept_record_after_the_last, kept_flag_cleared], ids=lambda c: c.__name__
)
def test_incomplete_or_inconsistent_kept_list_is_rejected(
    files: tuple[Path, Path], tmp_path: Path, change: Callable[[list[tuple[int, Any]]], None]
) -> None:
    forge(files[1], tmp_path / "b", change)
    assert_rejected(tmp_path / "b", [files[0]])


def test_kept_keys_missing_from_the_parent_are_rejected(files: tuple[Path, Path], tmp_path: Path) -> None:
    """The parent lacks a row that the incremental backup keeps, so the chain would restore too little."""

    def lose(records: list[tuple[int, Any]]) -> None:
        with Backup(files[0]) as backup:
            part = next(iter(backup.parts()))
            assert part.section == 0
        kept = payload_of(records, framing.KEPT)
        kept[3], kept[4] = 1, b"\x00\x04no\0f"

    forge(files[1], tmp_path / "b", lose)
    assert verify(tmp_path / "b").ok
    with pytest.raises(BackupMismatch, match="that the backup keeps are missing"):
        restore([files[0], tmp_path / "b"], tmp_path / "r", new_cluster=True)
    assert not (tmp_path / "r").exists() or [entry.name for entry in (tmp_path / "r").iterdir()] == ["lock"]


@pytest.mark.long
def test_decompression_bomb_is_rejected(tmp_path: Path) -> None:
    framer = framing.RecordWriter()
    (tmp_path / "b").write_bytes(framing.MAGIC + framer.record(framing.HEADER, bytes(framing.SMALL_MAX + 1)))
    assert "does not expand" in verify(tmp_path / "b").problems[0]
    assert content.decode_contents(content.encode([])) == []
