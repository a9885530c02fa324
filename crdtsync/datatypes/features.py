"""Features: names for the data types that a member of an earlier release cannot read.

A type that is added after 0.7.0 is refused until every member has advertised its feature.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import UnsupportedByMember
from crdtsync.kernels import rows_unpack
from crdtsync.membership.records import BASELINE_FEATURES
from crdtsync.rows.keys import object_prefix, parse
from crdtsync.rows.packed import PackedRows

_OF_TYPE = {code[0]: info.feature for code, info in TYPES.items() if info.feature}
SUPPORTED: tuple[str, ...] = tuple(sorted({*BASELINE_FEATURES, *_OF_TYPE.values()}))
NAMES_SHOWN = 3  # members named in one message


class FeatureNeed(NamedTuple):
    """A row key, and a feature that is required to read that row."""

    rowkey: bytes
    feature: str

    def describe(self) -> str:
        """Describe the row for an error message, such as "the type ledger in key 'stock'"."""
        place = parse(self.rowkey)
        if TYPES[place.code].system:
            return f"{self.feature} data"
        what = f"the type {TYPES[place.code].name}"
        return f"{what} in key {place.name!r}" if place.name else what


def first_need(rows: Iterable[tuple[bytes, bytes | None]], features: Set[str]) -> FeatureNeed | None:
    """Return the first row that needs one of `features`, or None. A tombstone needs that of its type too."""
    for rowkey, image in rows:
        if image is not None and (feature := _OF_TYPE.get(object_prefix(rowkey)[-1], "")) in features:
            return FeatureNeed(rowkey, feature)
    return None


def first_packed_need(rows: PackedRows, features: Set[str]) -> FeatureNeed | None:
    """Apply `first_need` to the rows of a chunk."""
    return first_need(rows_unpack(rows.count, rows.keys, rows.images, len(rows.actors)), features)


class FeatureGaps:
    """The features that some members lack."""

    def __init__(self, missing: Mapping[str, Set[str]]) -> None:
        """`missing` maps each member's name to the features that it lacks."""
        self._missing = missing
        self.features: frozenset[str] = frozenset().union(*missing.values())

    def explain(self, need: FeatureNeed) -> str:
        """Return a clause for an error message, such as "'old' cannot read the type ledger in key 'stock'"."""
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
        self.refuse(first_need(zip(rowkeys, images, strict=True), self.features))
