"""Typed handles, batches and bulk calls: the data API that embedded nodes and remote clients share.

A handle turns method calls into operations on a `Backend` (`base`), which is a local or a remote bucket. `counters`,
`sets`, `registers`, `ranked`, `ledger`, `bounded`, `scores` and `maps` hold the handles. `batches` groups writes
atomically, `bulk` and `key_calls` work on keys without handles, and `results` and `feed` define what listings and
consumers return. `records` writes the fields of `Map.update`. `saving` is the work of `Map.edit` and `Map.replace`,
with `conversion`, `declarations`, `merging`, `save_plan` and `field_changes` as its parts.

A handle holds only its backend and key, so it is cheap to create; keep the ones on hot paths. Reads have no side
effects. Objects are not created explicitly: an object is empty until it is written, and again once its contents are
removed.
"""

from __future__ import annotations

from crdtsync.handles.base import Backend, Handle
from crdtsync.handles.bounded import BoundedCounter, Reservation
from crdtsync.handles.counters import GCounter, PNCounter
from crdtsync.handles.ledger import Ledger
from crdtsync.handles.maps import Map, TypedAccessors
from crdtsync.handles.ranked import FWWRegister, MaxRegister, MinRegister, RankedRegister
from crdtsync.handles.registers import Flag, LWWRegister, MVRegister
from crdtsync.handles.results import Change, Item
from crdtsync.handles.scores import DecimalCounter, SortedSet
from crdtsync.handles.sets import GSet, ORSet

__all__ = [
    "Backend",
    "BoundedCounter",
    "Change",
    "DecimalCounter",
    "FWWRegister",
    "Flag",
    "GCounter",
    "GSet",
    "Handle",
    "Item",
    "LWWRegister",
    "Ledger",
    "MVRegister",
    "Map",
    "MaxRegister",
    "MinRegister",
    "ORSet",
    "PNCounter",
    "RankedRegister",
    "Reservation",
    "SortedSet",
    "TypedAccessors",
]
