"""Changes the `[[flows]]` tables of an existing file, for one system at a time."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from crdtsync.hub.config.additions import Document, own_flow
from crdtsync.hub.config.editor import as_list
from crdtsync.hub.config.flow_groups import EVERY_ENTITY
from crdtsync.hub.config.toml_text import TomlText, table_text


class FlowTables:
    """The tables that name a system.  One that names others too is divided before it is changed."""

    def __init__(self, toml: TomlText, system: str) -> None:
        self._toml, self._system = toml, system
        self._all: list[Document] = toml.read().get("flows", [])

    def _own(self) -> Iterator[tuple[int, Document]]:
        return (each for each in list(enumerate(self._all)) if self._system in as_list(each[1]["system"]))

    @property
    def _wildcard_index(self) -> int | None:
        return next((index for index, table in self._own() if table["entity"] == EVERY_ENTITY), None)

    @property
    def wildcard(self) -> Document | None:
        """The one with `entity = "*"`, as it is written."""
        return None if (index := self._wildcard_index) is None else self._all[index]

    def add(self, keys: Document) -> None:
        self._all.append(keys := keys | {"system": self._system})
        self._toml.add_tables(table_text("[[flows]]", keys), after=("flows",))

    def let_in(self, entities: Collection[str]) -> None:
        """Take these out of `except`."""
        if (index := self._wildcard_index) is not None and set(entities) & set(self._all[index].get("except", ())):
            self._remove_items(self._alone(index), "except", entities)

    def turn(self, old: str, new: str, entities: Collection[str], staying: Collection[str]) -> None:
        """Give the flows of `entities` with the direction `old` the `new` one.  `staying` are the system's others."""
        named = {name for _, table in self._own() for name in as_list(table["entity"])}
        for index, table in self._own():
            is_wildcard = table["entity"] == EVERY_ENTITY
            members = [name for name in (*entities, *staying) if name not in named] if is_wildcard else table["entity"]
            others = [name for name in as_list(members) if name not in entities]
            if table.get("direction") != old or len(others) == len(as_list(members)):
                continue
            index = self._alone(index)
            if others:
                self.add(own_flow(table, others, {}))
            if others and not is_wildcard:
                self._remove_items(index, "entity", others)
            self._set(index, "direction", new)

    def set_wildcard(self, key: str, value: object) -> None:
        if (index := self._wildcard_index) is not None:
            self._set(self._alone(index), key, value)

    def _set(self, index: int, key: str, value: object) -> None:
        self._all[index] = self._all[index] | {key: value}
        self._toml.set(("flows", index, key), value)

    def extend_wildcard(self, key: str, items: Sequence[str]) -> None:
        """Add the items that a list of the flow with "*" lacks."""
        if (index := self._wildcard_index) is None:
            return
        present = self._all[index].get(key, [])
        if missing := [item for item in dict.fromkeys(items) if item not in present]:
            index = self._alone(index)
            self._all[index] = self._all[index] | {key: [*present, *missing]}
            self._toml.extend(("flows", index, key), missing)

    def _remove_items(self, index: int, key: str, items: Collection[str]) -> None:
        present = self._all[index][key]
        left = [item for item in present if item not in items]
        self._all[index] = self._all[index] | {key: left}
        for place in reversed([place for place, item in enumerate(present) if item in items]):
            self._toml.delete(("flows", index, key, place))
        if not left:
            self._toml.delete(("flows", index, key))

    def _alone(self, index: int) -> int:
        """Return the index of a table with the same keys that names no other system."""
        table = self._all[index]
        if set(as_list(table["system"])) == {self._system}:
            return index
        self._remove_items(index, "system", [self._system])
        self.add(table)
        return len(self._all) - 1
