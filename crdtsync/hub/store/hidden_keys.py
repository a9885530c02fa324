"""Keeps an erased record's row under a digest of its key, since the key may be personal data too.

The hub still has to ignore later changes to the record.  So a look-up by the key finds the row, but no listing does.
`runtime/upkeep/erased_keys.py` moves the rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import TYPE_CHECKING

from msgspec import Struct

from crdtsync.hub.kit import codec

if TYPE_CHECKING:
    from crdtsync import Bucket

HIDDEN = "~hub/hidden/"  # + digest of a row's name: the row.  + the prefix of an entity's records: a `Summary`


class Summary(Struct, array_like=True):
    """Exists for each entity that has hidden keys."""

    purge_at: float = 0  # when the nodes have yet to rewrite their files, which still have the last of those keys
    in_sources: dict[str, int] = {}  # by the prefix of a link, how many of the records its system may still have


_decode_summary = codec.decoder(Summary)


def hidden_name(name: str) -> str:
    return HIDDEN + sha256(name.encode()).hexdigest()[:32]


def summary_of(bucket: Bucket, prefix: str) -> Summary | None:
    packed = bucket.lwwregister(HIDDEN + prefix).value
    return None if packed is None else _decode_summary(packed)


def with_hidden(bucket: Bucket, prefix: str, names: Sequence[str], rows: list[bytes | None]) -> list[bytes | None]:
    """Complete the `rows` that were found under the `names` of an entity's records."""
    if summary_of(bucket, prefix) is None:
        return rows
    absent = [hidden_name(name) for name, row in zip(names, rows, strict=True) if row is None]
    hidden = iter(bucket.read_list(absent, type="lwwregister"))
    return [next(hidden) if row is None else row for row in rows]
