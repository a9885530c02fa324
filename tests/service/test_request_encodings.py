"""The compiled request reader agrees with protobuf on every valid encoding, over sequences of requests.

Protobuf allows fields in any order, repeated singular fields (the last scalar wins, messages merge), unknown fields
and padded varints. Few keys and verbs are used, so that unusual requests share cache entries with ordinary ones.
"""

from __future__ import annotations

import random
from typing import Any

from msgspec.structs import replace

from crdtsync.config import ClusterSettings
from crdtsync.errors import CrdtsyncError
from crdtsync.rows import values
from crdtsync.service.operations import Batch, Operations
from crdtsync.service.places import Places
from crdtsync.transport.pb import data_pb2 as pb
from tests.lengths import cases

CLUSTER = ClusterSettings()
STEPS = [pb.Value(integer=step) for step in (1, 7, 0, -3, 2**63 - 1, -(2**63))]
ELEMENTS = [pb.Value(text="x"), pb.Value(text=""), pb.Value(integer=5), pb.Value(real=5.0),
            *(pb.Value(packed=values.encode(value)) for value in ("y", 5, 5.0, True, None, (1, 2)))]  # fmt: skip
VERBS = {
    "pncounter": {"pncounter.add": STEPS, "pncounter.reset": [], "delete": []},
    "gcounter": {"gcounter.increment": STEPS},
    "orset": {"orset.add": ELEMENTS, "orset.discard": ELEMENTS, "orset.clear": []},
    "lwwregister": {"lwwregister.set": ELEMENTS, "lwwregister.clear": []},
    "flag": {"flag.enable": [], "flag.disable": []},
}


class Encoder:
    """Writes random valid requests; `unusual` is the probability of each departure from the usual encoding."""

    def __init__(self, rng: random.Random, unusual: float) -> None:
        self.rng, self.unusual = rng, unusual

    def rarely(self) -> bool:
        return self.rng.random() < self.unusual

    def varint(self, number: int) -> bytes:
        out = bytearray()
        while number > 0x7F:
            out.append(number & 0x7F | 0x80)
            number >>= 7
        return bytes([*out, number | 0x80, 0] if self.rng.random() < self.unusual / 4 else [*out, number])

    def field(self, number: int, content: bytes) -> bytes:
        return self.varint(number << 3 | 2) + self.varint(len(content)) + content

    def message(self, fields: list[bytes], extras: list[bytes]) -> bytes:
        """`extras` are fields that may be added to the message."""
        unknown = [self.field(14 + 16, b"?"), b"\x68\x01", b"\x6d1234", b"\x6912345678", b"\x6b\x08\x01\x6c"]
        while self.rarely():
            fields.append(self.rng.choice(extras if self.rng.random() < 0.8 else unknown))
        if self.rarely():
            self.rng.shuffle(fields)
        return b"".join(fields)

    def operation(self) -> bytes:
        choice, field = self.rng.choice, self.field
        kind = choice(list(VERBS))
        verb, arguments = choice(list(VERBS[kind].items()))
        place_extras = [field(1, b"b"), field(2, b"f"), field(3, kind.encode())]
        place = self.message([field(1, choice([b"a", b"b"])), field(3, kind.encode())], place_extras)
        fields = [field(1, place), field(2, verb.encode())]
        extras = [field(1, choice(place_extras)), field(1, b""), field(2, choice(list(VERBS[kind])).encode())]
        if arguments:
            first, second = (choice(arguments).SerializeToString() for _ in range(2))
            fields.append(field(3, self.message([first], [second])))
            extras += [field(3, second), field(3, b""), field(4, field(1, second))]
        return self.message(fields, extras)

    def request(self) -> bytes:
        fields = [self.field(2, self.operation()) for _ in range(self.rng.randint(1, 2))]
        return self.message(fields, [self.field(1, b"one"), self.field(1, b"two"), self.field(3, b"id"), b"\x20\x01"])


def comparable(batch: Batch) -> Any:
    return replace(batch, operations=[(verb.name, place.prefix, value) for verb, place, value in batch.operations])


def by_protobuf(data: bytes) -> Any:
    """Decode a request with protobuf and an empty cache. Return None if it is rejected."""
    try:
        return comparable(Operations(CLUSTER, Places(CLUSTER)).parse(pb.ApplyRequest.FromString(data)))
    except CrdtsyncError:
        return None


def test_no_request_changes_the_meaning_of_a_later_one() -> None:
    accepted = total = 0
    for seed in range(cases(150)):
        rng = random.Random(seed)
        reader = Operations(CLUSTER, Places(CLUSTER))
        for number in range(60):
            data = Encoder(rng, rng.choice([0.0, 0.1, 0.3])).request()
            found = reader.read(data)
            total += 1
            if found is not None:  # otherwise the service parses the request with protobuf
                accepted += 1
                assert comparable(found) == by_protobuf(data), f"seed {seed}, request {number}: {data!r}"
    assert accepted > total / 2
