"""Valid inputs for the targets: real frames, rows and WAL segments, collected from one simulated cluster."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from unittest import mock

from crdtsync import kernels
from crdtsync.clocks.tokens import make_token
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.replication.messages import Message, Part
from crdtsync.rows import values
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.sync.rescue_file import encode_rescue
from crdtsync.storage.table.encoding import physical
from crdtsync.transport.wire import encode
from tests.kernels.encodings import encode_row

SEED = 3  # this simulation sends every message type
FRAMES_PER_TYPE = 12  # frames kept per message type
SEGMENTS = 4
SEGMENT_BYTES = 4096
VALUES = (
    None, True, 0, -1, 2**70, 1.5, "text", "x" * 300, b"bytes", [1, [2, (3, "x")]], {"a": 1, "b": {"c": None}},
    ("tuple", 1),
)  # fmt: skip


class Harvest:
    """The frames, chunks and WAL segments of one simulation run."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.parts: list[PackedRows] = []
        self.segments: list[bytes] = []
        self._kinds: Counter[type[Message]] = Counter()

    def frame(self, message: Message) -> bytes:
        data = encode(message)
        self._kinds[type(message)] += 1
        if self._kinds[type(message)] <= FRAMES_PER_TYPE:
            self.frames.append(data)
        if isinstance(message, Part) and message.rows.count and len(self.parts) < 200:
            self.parts.append(message.rows)
        return data


@lru_cache(maxsize=1)
def harvest() -> Harvest:
    """Run the simulation once and return what it produced."""
    found, disks = Harvest(), []
    opened = SimDisk.__init__

    def watched(self: SimDisk, *arguments: object) -> None:
        opened(self, *arguments)  # type: ignore[arg-type]
        disks.append(self)

    with (
        mock.patch("crdtsync.devtools.sim.network.encode", found.frame),
        mock.patch.object(SimDisk, "__init__", watched),
    ):
        assert run(SEED).ok
    for disk in disks[:SEGMENTS]:
        names = [name for name in disk.list() if name.startswith("segment-")]
        found.segments += [disk.read(name)[:SEGMENT_BYTES] for name in names[:1]]
    return found


def rows() -> list[tuple[bytes, bytes]]:
    """Return the rows of the collected chunks, as a receiver unpacks them."""
    return [
        row
        for part in harvest().parts
        for row in kernels.rows_unpack(part.count, part.keys, part.images, len(part.actors))
    ]


def images() -> list[bytes]:
    return [image for _, image in rows()]


def row_keys() -> list[bytes]:
    return [key for key, _ in rows()]


def stored_rows() -> list[bytes]:
    """Return row table entries, each as key length, key and value."""
    stored = []
    for rowkey, image in rows():
        key = physical(1, rowkey)
        stored.append(len(key).to_bytes(2, "big") + key + encode_row(key, image))
    return stored


def rescues() -> list[bytes]:
    return [encode_rescue("default", "node-a", {7: 3}, harvest().parts[:n]) for n in (1, 5)]


def tokens() -> list[bytes]:
    return [make_token(5, {"default": {1: 2, 2**64 - 1: 3}, "b": {}}).encode(), make_token("node-a", {}).encode()]


def payloads() -> list[bytes]:
    return [values.encode(value) for value in VALUES]


def sealed(body: bytes) -> bytes:
    """Prefix a rescue file body with a valid checksum, so that the fuzzer reaches the code behind the check."""
    return b"CRDTRSC1" + zlib.crc32(body).to_bytes(4, "little") + body


def each(items: list[bytes]) -> Iterator[bytes]:
    """Yield the items without duplicates."""
    yield from dict.fromkeys(items)
