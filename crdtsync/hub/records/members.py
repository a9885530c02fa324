"""Stores which rows belong to a system's subset.  Only the node that runs the system writes; see `rules/subsets/`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

SUBSETS = state.ROOT + "subsets/"  # + digest of a system/, and one of these:
RULES = "r/"  # + entity: its `TableRule`
MEMBERS = "m/"  # + entity/key: true for a member
DUE = "d/"  # + digest of a flow/id: the keys of rows that have come or gone, until the flow has delivered them
MOVED_OUT = "o/"  # + digest of a flow/key: true if an edit has taken the row out, until the flow has caught up


class TableRule(Struct, array_like=True):
    """How a condition applies to one table."""

    condition: str
    fields: dict[str, str]  # by the names in the condition.  Empty unless the table has them all
    followed: list[tuple[tuple[str, ...], str]]  # the references that its rows follow: their fields, and the parent

    @property
    def is_divided(self) -> bool:
        return bool(self.fields or self.followed)


_decode_rule = codec.decoder(TableRule)


def _prefix_of(system: str) -> str:
    return f"{SUBSETS}{state.digest(system)[:8]}/"


class Members:
    """Reads and writes the rows about one system."""

    def __init__(self, store: State, system: str) -> None:
        self._store, self._rows, self._prefix = store, store.rows, _prefix_of(system)

    @classmethod
    def of(cls, store: State, flow: Flow) -> Members | None:
        """Return None unless the flow writes to a system with a subset."""
        return cls(store, flow.system) if flow.has_subset else None

    # -- rules

    def rule(self, entity: str) -> TableRule | None:
        """Return None until the table's members have been computed."""
        return self._rows.load(self._prefix + RULES + entity, _decode_rule)

    def is_divided(self, entity: str) -> bool:
        """A table without a rule counts as divided, so that nothing of it is delivered."""
        return (rule := self.rule(entity)) is None or rule.is_divided

    def store_rules(self, rules: Mapping[str, TableRule]) -> None:
        changed = {entity: rule for entity, rule in rules.items() if rule != self.rule(entity)}
        self._rows.put_packed({self._prefix + RULES + entity: codec.pack(rule) for entity, rule in changed.items()})

    # -- members

    def _members_of(self, entity: str) -> str:
        return f"{self._prefix}{MEMBERS}{entity}/"

    def keys(self, entity: str) -> Iterator[str]:
        prefix = self._members_of(entity)
        return (name.removeprefix(prefix) for name in self._store.bucket.keys(prefix))

    def outside(self, entity: str, keys: Sequence[str]) -> list[str]:
        """Return those of the keys whose rows the system should not have."""
        if not self.is_divided(entity):
            return []
        rows = self._rows.packed(self._members_of(entity), keys)
        return [key for key, row in zip(keys, rows, strict=True) if row is None]

    def update(self, entity: str, added: Iterable[str], removed: Iterable[str]) -> None:
        prefix = self._members_of(entity)
        self._rows.put_packed({prefix + key: codec.pack(True) for key in added})
        self._rows.delete_all(prefix + key for key in removed)

    # -- what the flows have yet to deliver

    def due_prefix(self, flow: str) -> str:
        return f"{self._prefix}{DUE}{state.digest(flow)[:8]}/"

    def _moved_out_of(self, flow: str) -> str:
        return f"{self._prefix}{MOVED_OUT}{state.digest(flow)[:8]}/"

    def note_causes(self, flow: str, moves: Mapping[str, bool]) -> None:
        """Store whether an edit has taken each of these rows out, by the keys of rows that have moved either way."""
        prefix, others = self._moved_out_of(flow), [key for key, by_edit in moves.items() if not by_edit]
        self._rows.put_packed({prefix + key: codec.pack(True) for key, by_edit in moves.items() if by_edit})
        earlier = zip(others, self._rows.packed(prefix, others), strict=True)
        self._rows.delete_all(prefix + key for key, row in earlier if row is not None)

    def is_moved_out(self, flow: str, key: str) -> bool:
        """Return whether an edit has taken the row out."""
        return self._rows.get(self._moved_out_of(flow) + key) is not None

    def forget_causes(self, flow: str) -> None:
        self._rows.delete_all(list(self._store.bucket.keys(self._moved_out_of(flow))))


def drop_leftovers(config: HubConfig, store: State) -> None:
    """Remove the rows of the systems that no longer have a subset."""
    kept = {_prefix_of(name) for name, system in config.systems.items() if system.subset}
    store.rows.delete_groups(SUBSETS, kept)
