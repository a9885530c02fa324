"""The points at which a feature extends how a hub file is read and compiled.  `rules/extension.py` adds the stages'."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, cast

from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.spec import Findings, Flow, HubConfig, Table
from crdtsync.hub.store.state import State


class Contradiction(NamedTuple):
    """If a flow's system sets a field to `denial`, and that or another system has said `fact`, a person decides."""

    fact: str
    denial: str
    reason: str  # of the conflict


class Traits(NamedTuple):
    """How the core has to treat a flow."""

    shape: list[object]  # what else belongs to its fingerprint
    has_own_ids: bool  # its mapper translates the system's ids, so `rules/ids/` leaves it alone
    keeps_keys: bool  # a record's key means nothing to the system, so a rename moves nothing there
    gives_way: bool  # of equal edits, those of the other flows win
    is_read_first: bool  # its backfill comes before the others of its system
    scans_after_log: bool  # the system's log has to bring a row before a backfill does
    overwrites_levels: bool  # see `Connector`
    contradictions: dict[str, Contradiction]  # by field
    with_stock_table: frozenset[str]  # the systems in which a record without a row of stock has no units


class Shorthand(NamedTuple):
    """A section of the hub file that stands for entities and flows.  Its functions get its keys, and the systems."""

    keys: type[Table]
    mistakes: Callable[[Any, HubConfig], Findings]  # with paths within the section
    document: Callable[[Any, HubConfig], dict[str, Any]]  # its `entities` and `flows`, as a file would have them


@dataclass(frozen=True)
class FileExtension:
    shorthands: Mapping[str, Shorthand]  # by the name of the section
    flow_defaults: Callable[[HubConfig, Mapping[str, Any]], dict[str, Any]]  # for a `[[flows]]` table
    complete: Callable[[HubConfig], None]  # once all flows are read
    problems: Callable[[HubConfig], Findings]  # of a file that has no others
    traits: Callable[[HubConfig, Sequence[Flow]], dict[str, Traits]]  # by flow name
    mapper: Callable[[HubConfig, Flow, Mapping[str, Fields], State | None], Mapper]  # the `Fields` are by entity


def file_extension_of(config: HubConfig) -> FileExtension:
    return cast(FileExtension, config.extension)
