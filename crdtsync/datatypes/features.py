"""Features: names for the types and value encodings that not every version of crdtsync can read.

The first release has no features, so a member that advertises none can read only what that release wrote.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from crdtsync.datatypes import large_strings
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import UnsupportedByMember
from crdtsync.kernels import LATEST, VALUES, row_latest, row_payloads, rows_unpack
from crdtsync.rows import values
from crdtsync.rows.keys import object_prefix, parse
from crdtsync.rows.packed import PackedRows

_OF_TYPE = {code[0]: info.feature for code, info in TYPES.items() if info.feature}
EMPTIED_BUCKETS = "emptied_buckets"  # the node accepts lists of up to `bucket_names_max` buckets
_OF_PROTOCOL = (EMPTIED_BUCKETS, "placement", "edge", "partitions")
_OF_VALUES = (*values.FEATURES, large_strings.FEATURE)
SUPPORTED: tuple[str, ...] = tuple(sorted({*_OF_TYPE.values(), *_OF_VALUES, *_OF_PROTOCOL}))
NAMES_SHOWN = 3  # members named in one message
_NONE: frozenset[str] = frozenset()
_SETS = b"so"  # type bytes of the rows whose key ends with an encoded element


class FeatureNeed(NamedTuple):
    """A row key, and a feature that is required to read that row."""

    rowkey: bytes
    feature: str

    def describe(self) -> str:
        """Describe the row for an error message, such as "a date value in key 'order'"."""
        place = parse(self.rowkey)
        if self.feature in _OF_VALUES:
            what = f"a {self.feature.removeprefix('value.')} value"
        elif TYPES[place.code].system:
            return f"{self.feature} data"
        else:
            what = f"the type {TYPES[place.code].name}"
        return f"{what} in key {place.name!r}" if place.name else what


def of_row(rowkey: bytes, image: bytes, value_max: int = values.BYTES_MAX) -> frozenset[str]:
    """Return the features that a row needs. A tombstone needs those of its key.

    Here and below, `value_max` is the cluster's `value_bytes_max`.
    """
    tail = len(object_prefix(rowkey))
    code = rowkey[tail - 1]
    if code in _SETS:
        return values.features_of(rowkey[tail:])
    if large_strings.size_in(image, value_max):
        needs = frozenset([large_strings.FEATURE])
    elif image[0] == LATEST:
        needs = values.features_of(row_latest(image)[3] or b"")
    elif image[0] == VALUES:
        needs = _NONE.union(*map(values.features_of, row_payloads(image)))
    else:
        needs = _NONE
    return needs | {_OF_TYPE[code]} if code in _OF_TYPE else needs


def first_need(rows: Iterable[tuple[bytes, bytes | None]], features: Set[str], value_max: int) -> FeatureNeed | None:
    """Return the first row that needs one of `features`, or None."""
    for rowkey, image in rows:
        if image is not None and (needs := of_row(rowkey, image, value_max)) and not needs.isdisjoint(features):
            # The type's feature is named before that of a value in it.
            return FeatureNeed(rowkey, min(needs & features, key=lambda name: (name in _OF_VALUES, name)))
    return None


def first_packed_need(rows: PackedRows, features: Set[str], value_max: int) -> FeatureNeed | None:
    """Apply `first_need` to the rows of a chunk."""
    return first_need(rows_unpack(rows.count, rows.keys, rows.images, len(rows.actors)), features, value_max)


class FeatureGaps:
    """The features that some members lack."""

    def __init__(self, missing: Mapping[str, Set[str]], value_max: int = values.BYTES_MAX) -> None:
        """`missing` maps each member's name to the features that it lacks."""
        self._missing, self.value_max = missing, value_max
        self.features: frozenset[str] = frozenset().union(*missing.values())

    def explain(self, need: FeatureNeed) -> str:
        """Return a clause for an error message, such as "'old' cannot read a date value in key 'order'"."""
        names = [repr(node) for node, features in self._missing.items() if need.feature in features]
        more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
        return f"{', '.join(names[:NAMES_SHOWN])}{more} cannot read {need.describe()}"

    def refuse(self, need: FeatureNeed | None) -> None:
        """Raise UnsupportedByMember unless `need` is None."""
        if need is not None:
            raise UnsupportedByMember(
                f"The member {self.explain(need)}: it has not advertised the feature {need.feature!r}.",
                hint="Upgrade crdtsync on that member, or have it leave the cluster, or evict it.",
            )

    def guard(self, rowkeys: Sequence[bytes], images: Sequence[bytes | None]) -> None:
        """Raise UnsupportedByMember if a member could not read one of these rows. Serves as `writer.guard`."""
        self.refuse(first_need(zip(rowkeys, images, strict=True), self.features, self.value_max))
