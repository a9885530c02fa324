"""Edits a hub file in place.  Comments and all other keys stay, and a file that would not load is never written."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from crdtsync.errors import ConfigError
from crdtsync.hub.config.additions import merge, successors_of
from crdtsync.hub.config.file import load, parse
from crdtsync.hub.config.toml_text import TomlText, table_text
from crdtsync.hub.spec import Addition, HubConfig, Keys
from crdtsync.support.portable import sync_directory, sync_file
from crdtsync.support.portable.files import open_private

BYTE_ORDER_MARK = "\ufeff"
OF_MODEL = ("table_like", "schema", "follow_renames", "follow_drops")  # a flow's keys that need its model's system


class FileEditor:
    """The changes to one hub file, which `save` writes.  Raises ConfigError if the file does not load as it is.

    `config` is the file before any change, and `toml` its text, for changes that have no method here.
    """

    def __init__(self, path: Path, environment: Mapping[str, str] | None = None) -> None:
        self.path, self.environment = path, dict(os.environ if environment is None else environment)
        self.config = load(path, self.environment)
        self._stored = path.read_bytes().decode()
        assert self.config.written is not None
        self.toml = TomlText(self.config.written.text)
        self._before = str(self.toml)

    @property
    def has_changed(self) -> bool:
        return str(self.toml) != self._before

    def check(self) -> HubConfig:
        """Return the file as it would be saved.  Raises ConfigError, which names the table that would be wrong."""
        text = str(self.toml)
        try:
            return parse(text, self.path, self.environment)
        except ConfigError as error:
            found = re.match(rf"(?:{re.escape(str(self.path))}(?::(\d+))?: )?(.*)", error.message)
            assert found is not None
            above = "\n".join(text.split("\n")[: int(found[1] or 0)])
            headers = re.findall(r"(?m)^\s*(\[.*\])", above)
            place = f" In {headers[-1]}:" if headers else ""
            message = f"{self.path} would not load after this change.{place} {found[2]}"
            raise ConfigError(message, hint="The file is unchanged. Edit it by hand.", changed="") from None

    def save(self) -> bool:
        """Write the file if it has changed, and return whether it has.  Raises ConfigError and OSError."""
        if not self.has_changed:
            return False
        self.check()
        if self.path.read_bytes().decode() != self._stored:
            raise ConfigError(f"{self.path} was edited meanwhile.", hint="Run the command again.", changed="")
        self._before = text = str(self.toml)
        text = text.replace("\n", "\r\n") if "\r\n" in self._stored else text
        self._stored = BYTE_ORDER_MARK + text if self._stored.startswith(BYTE_ORDER_MARK) else text
        write_file(self.path, self._stored)
        return True

    def remove_entity(self, name: str) -> None:
        """Remove an entity, its flows and the references to it.  `new_tables` does not bring its tables back."""
        for flow in self.config.flows_about(name):
            self.note_known_tables(flow.system, [flow.resource])
        self._remove_entity(name)

    def _remove_entity(self, name: str) -> None:
        self.toml.delete(("entities", name))
        self._remove_from_flows("entity", name)
        document = self.toml.read()
        for index, flow in enumerate(document.get("flows", ())):
            if name in flow.get("except", ()):
                self._remove_name(("flows", index, "except"), flow["except"], name)
        for entity, keys in document.get("entities", {}).items():
            self._remove_references(("entities", entity, "foreign_keys"), keys.get("foreign_keys", {}), name)
        for place, field in _fields(document):
            if field.get("references") == name:
                self.toml.delete((*place, "references"))

    def _remove_references(self, place: Keys, foreign_keys: Mapping[str, Any], parent: str) -> None:
        gone = [column for column, key in foreign_keys.items() if key in (parent, {"entity": parent})]
        for keys in [place] if gone and len(gone) == len(foreign_keys) else [(*place, column) for column in gone]:
            self.toml.delete(keys)
        for column, key in foreign_keys.items():
            for type_name, entity in key.get("entities", {}).items() if isinstance(key, dict) else ():
                if entity == parent:
                    self.toml.set((*place, column, "entities", type_name), False)

    def remove_system(self, name: str) -> None:
        """Remove a system, its flows and what names it.  Entities stay, except those of a section that needs it."""
        self.toml.delete(("systems", name))
        self.remove_flows_of(name)

    def remove_flows_of(self, name: str) -> None:
        """Like `remove_system`, but the system keeps its settings."""
        self._remove_from_flows("system", name)
        document = self.toml.read()
        for index, flow in enumerate(document.get("flows", ())):
            for key in OF_MODEL if flow.get("table_like") == name else ():
                self.toml.delete(("flows", index, key))
        for place, field in _fields(document):
            if name in field.get("order", ()) and not self._remove_name((*place, "order"), field["order"], name):
                self.toml.set((*place, "merge"), "lww")
        for section, spelled_out in self.config.spelled_out.items():
            keys = document.get(section, {})
            named = {key: keys[key] for key in ("system", "database") if name in as_list(keys.get(key, []))}
            if not all(self._remove_name((section, key), names, name) for key, names in named.items()):
                self.toml.delete((section,))
                for entity in spelled_out["entities"]:
                    self._remove_entity(entity)

    def write_additions(self, additions: Sequence[Addition]) -> None:
        """Spell out what the hub has added to the file, so that it no longer depends on the hub's state."""
        successors = successors_of(additions)
        for name in (name for name, successor in successors.items() if not successor):
            self._remove_entity(name)
        merged = self.toml.read()
        merge(merged, additions)
        for name in (name for name in self.toml.read().get("entities", ()) if name in successors):
            if successors[name] in self.toml.read()["entities"]:
                self.toml.delete(("entities", name))
            else:
                self.toml.rename(("entities", name), successors[name])
        written = self.toml.read()
        for name, entity in merged["entities"].items():
            self._rewrite(("entities", name), written.get("entities", {}).get(name, {}), entity)
        for index, flow in enumerate(merged.get("flows", ())):
            if index < len(written["flows"]):
                self._rewrite(("flows", index), written["flows"][index], flow)
            else:
                self.toml.add_tables(table_text("[[flows]]", flow), after=("flows",))

    def _rewrite(self, place: Keys, written: Mapping[str, Any], wanted: Mapping[str, Any]) -> None:
        for key in (key for key in written if key not in wanted):
            self.toml.delete((*place, key))
        for key, value in wanted.items():
            before = written.get(key)
            if isinstance(before, dict) and isinstance(value, dict):
                self._rewrite((*place, key), before, value)
            elif value not in (before, {}, {"merge": before}):  # a field can be written as its policy alone
                self.toml.set((*place, key), value)

    def note_known_tables(self, system: str, tables: Sequence[str]) -> None:
        """List tables in a system's `known_tables`, if it has that key.  They then follow only with an entity."""
        for index, flow in enumerate(self.toml.read().get("flows", ())):
            if flow["system"] == system and "known_tables" in flow:
                listed = set(flow["known_tables"])
                missing = [name for name in map(literal, tables) if name not in listed]
                self.toml.extend(("flows", index, "known_tables"), missing)

    def _remove_from_flows(self, key: str, name: str) -> None:
        for index, flow in reversed(list(enumerate(self.toml.read().get("flows", ())))):
            if name in as_list(flow[key]) and not self._remove_name(("flows", index, key), flow[key], name):
                self.toml.delete(("flows", index))

    def _remove_name(self, keys: Keys, names: str | list[str], name: str) -> bool:
        """Take a name out of a key's value, and return whether others are left.  If not, the key goes too."""
        if set(as_list(names)) == {name}:
            self.toml.delete(keys)
            return False
        for index in reversed([index for index, each in enumerate(names) if each == name]):
            self.toml.delete((*keys, index))
        return True


def _fields(document: Mapping[str, Any]) -> Iterator[tuple[Keys, dict[str, Any]]]:
    """Yield the fields that are written as tables, each with its path."""
    for entity, keys in document.get("entities", {}).items():
        for name, field in keys.get("fields", {}).items():
            if isinstance(field, dict):
                yield ("entities", entity, "fields", name), field


def as_list(names: str | list[str]) -> list[str]:
    return [names] if isinstance(names, str) else names


def literal(text: str) -> str:
    """Return a text as a hub file has to spell it, so that the reader sees no variable in it."""
    return re.sub(r"\$(?=\{\w+(:-[^}]*)?\})", "$$", text)


def write_file(path: Path, text: str) -> None:
    """Write a hub file.  Raises OSError.

    One that exists is overwritten in place.  A bind mount holds on to the file itself: a rename onto it fails within a
    container, and one outside leaves the container with the old text.  Between the steps, the file has the old or the
    new text, with blank lines after it.
    """
    data = text.encode()
    if not path.is_file():
        with open_private(path) as new:  # it may get passwords
            new.write(data)
        return
    with path.open("r+b") as file, _spare_copy(path.resolve(), data):
        missing = len(data) - file.seek(0, os.SEEK_END)
        file.write(b"\n" * missing)  # so that a full disk shows before any text is replaced
        file.seek(0)
        file.write(data + b"\n" * -missing)
        file.truncate(len(data))
        sync_file(file.fileno())


@contextmanager
def _spare_copy(path: Path, data: bytes) -> Iterator[None]:
    """Keep the new text beside the file during the block, in case a power cut tears that.  The folder may refuse it."""
    spare = ""
    try:
        with suppress(OSError):
            descriptor, spare = tempfile.mkstemp(".new", f"{path.name}.", path.parent)
            with open(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                sync_file(descriptor)
            sync_directory(path.parent)
        yield
    finally:
        if spare:
            os.unlink(spare)
