"""Changes single keys and tables of a TOML text, and leaves every other line as it is.

tomlkit edits one assignment at a time here.  On a whole document, it counts the comment above a header as part of the
table before, so removing or adding a table would take or move its neighbour's comment.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from crdtsync.errors import ConfigError
from crdtsync.hub.spec import Keys

KEY_PART = re.compile(r"""[\w-]+|"(?:\\.|[^"\\])*"|'[^']*'""")


@dataclass
class _Statement:
    """A header, an assignment, or a line that is blank or a comment."""

    text: str
    names: tuple[str, ...] = ()  # the parts of its dotted key

    @property
    def is_comment(self) -> bool:
        return self.text.lstrip().startswith("#")

    def rename(self, index: int, name: str) -> None:
        """Replace one part of its dotted key."""
        part = list(KEY_PART.finditer(self.text))[index]
        self.text = f"{self.text[: part.start()]}{_dotted([name])}{self.text[part.end() :]}"
        self.names = (*self.names[:index], name, *self.names[index + 1 :])


@dataclass
class _Section:
    """A table's header with the comment right above it, and the lines up to the next one."""

    header: _Statement
    comment: list[_Statement] = field(default_factory=list)
    body: list[_Statement] = field(default_factory=list)
    keys: Keys = ()  # with the indexes of arrays of tables

    @property
    def end(self) -> int:
        """The index in `body` after the last assignment, and after the comments that follow it directly."""
        end = max((index + 1 for index, each in enumerate(self.body) if each.names), default=0)
        while end < len(self.body) and self.body[end].is_comment:
            end += 1
        return end

    @property
    def text(self) -> str:
        return "".join(each.text for each in (*self.comment, self.header, *self.body))


class TomlText:
    """A valid TOML text whose lines end with a line feed.  Keys are paths, such as ("flows", 2, "direction")."""

    def __init__(self, text: str) -> None:
        self._sections = _sections(text)
        self._number()

    def __str__(self) -> str:
        return "".join(section.text for section in self._sections)

    def read(self) -> dict[str, Any]:
        """Return the present document.  It is a copy, which later changes do not reach."""
        return tomllib.loads(str(self))

    def set(self, keys: Keys, value: Any) -> None:
        """Give a key a value.  A comment on its line stays.  The key must not have a header of its own."""

        def assign(parent: Any, rest: Keys) -> None:
            for key in rest[:-1]:
                parent = parent[key] if isinstance(key, int) else parent.setdefault(key, _item({}))
            parent[rest[-1]] = _item(value)

        if not self._edit(keys, assign):
            around = (each for each in self._sections if _starts_with(keys[:-1], each.keys))
            section = max(around, key=lambda each: len(each.keys))
            names = tuple(map(str, keys[len(section.keys) :]))
            is_implied = not section.keys and all(each.names[:1] != keys[:1] for each in section.body)
            if is_implied and len(names) > 1:  # only the tables within it have headers so far
                self.add_tables(table_text(f"[{_dotted(names[:-1])}]", {names[-1]: value}), after=keys[:-1])
            else:
                section.body.insert(section.end, _Statement(f"{_assignment(names, value)}\n", names))

    def extend(self, keys: Keys, items: Sequence[Any]) -> None:
        """Append to an array, which is created if it is missing."""
        if items and not self._edit(keys, lambda parent, rest: _extend(parent, rest, items)):
            self.set(keys, list(items))

    def delete(self, keys: Keys) -> None:
        """Remove a key, a table or an item of an array, if it is there.  Later items of the array move up."""

        def remove(parent: Any, rest: Keys) -> None:
            with suppress(KeyError):
                del _at(parent, rest[:-1])[rest[-1]]

        kept: list[_Section] = []
        for section in self._sections:
            if _starts_with(section.keys, keys):
                below = section.body[section.end :]  # comments that are set apart from the table stay
                kept[-1].body += _after_blank_lines(below) if _ends_blank(kept[-1]) else below
                continue
            if _starts_with(keys, section.keys):
                section.body = [each for each in section.body if not _starts_with((*section.keys, *each.names), keys)]
            kept.append(section)
        if len(kept) < len(self._sections):
            self._sections = kept
            self._number()
        else:
            self._edit(keys, remove)

    def rename(self, keys: Keys, name: str) -> None:
        """Give a table another name.  It keeps its place and its comments."""

        def move(parent: Any, rest: Keys) -> None:
            table = _at(parent, rest[:-1])
            table[name] = table.pop(rest[-1])

        for section in self._sections:
            for above, statement in (((), section.header), *((section.keys, each) for each in section.body)):
                if len(above) < len(keys) and _starts_with((*above, *statement.names), keys):
                    statement.rename(len(keys) - len(above) - 1, name)
        self._number()
        self._edit(keys, move)  # within an inline table

    def add_tables(self, text: str, *, after: Keys) -> None:
        """Insert whole tables behind the last table within `after`, or at the end if there is none.

        Raises ConfigError if `after` is written inline, since TOML then allows no further header for it.
        """
        if any(each.names == after[:1] for each in self._sections[0].body):
            raise ConfigError(
                f"The file has `{after[0]} = ...`, to which nothing can be added. Give its tables headers."
            )
        within = [index for index, each in enumerate(self._sections) if _starts_with(each.keys, after)]
        index = within[-1] if within else len(self._sections) - 1
        section, (start, *added) = self._sections[index], _sections(f"\n{text}")
        end = section.end if within else len(section.body)
        section.body, rest = section.body[:end] + start.body, section.body[end:]
        is_last = index == len(self._sections) - 1
        added[-1].body += rest or ([] if is_last else [_Statement("\n")])
        self._sections[index + 1 : index + 1] = added
        self._number()

    def _edit(self, keys: Keys, change: Callable[[Any, Keys], None]) -> bool:
        """Change the assignment that holds a key, and return whether there is one.

        `change` gets tomlkit's document of that assignment alone, and the path to the key in it.
        """
        import tomlkit

        for section in (each for each in self._sections if _starts_with(keys, each.keys)):
            rest = keys[len(section.keys) :]
            for statement in section.body:
                if statement.names and _starts_with(rest, statement.names):
                    document = tomlkit.parse(statement.text)
                    change(document, rest)
                    statement.text = tomlkit.dumps(document)
                    return True
        return False

    def _number(self) -> None:
        last: dict[Keys, int] = {}  # the index that each array of tables has reached
        for section in self._sections[1:]:
            keys: Keys = ()
            for name in section.header.names[:-1]:
                keys = (*keys, name, last[*keys, name]) if (*keys, name) in last else (*keys, name)
            keys = (*keys, section.header.names[-1])
            if section.header.text.lstrip().startswith("[["):
                last[keys] = last.get(keys, -1) + 1
                keys = (*keys, last[keys])
            section.keys = keys


def table_text(header: str, keys: Mapping[str, Any]) -> str:
    return "\n".join([header, *(_assignment([key], value) for key, value in keys.items())])


def _assignment(names: Sequence[str], value: Any) -> str:
    return f"{_dotted(names)} = {_item(value).as_string()}"


def _sections(text: str) -> list[_Section]:
    """Split a text.  The first section has what comes before any header."""
    sections = [_Section(_Statement(""))]
    for statement in _statements(text):
        body = sections[-1].body
        if not statement.text.lstrip().startswith("["):
            body.append(statement)
            continue
        sections.append(section := _Section(statement))
        while body and body[-1].is_comment:
            section.comment.insert(0, body.pop())
        if body[-1].names if body else len(sections) == 2:  # it ends the table before, or heads the file
            body += section.comment
            section.comment = []
    return sections


def _statements(text: str) -> Iterator[_Statement]:
    """A statement ends with the first line at which it is valid by itself."""
    pending = ""
    for line in text.removesuffix("\n").split("\n") if text else ():
        pending += f"{line}\n"
        try:
            document = tomllib.loads(pending)
        except tomllib.TOMLDecodeError:
            continue
        is_assignment = document and not pending.lstrip().startswith("[")
        yield _Statement(pending, _names(_key_alone(pending) if is_assignment else document))
        pending = ""


def _key_alone(assignment: str) -> dict[str, Any]:
    """Return the document of an assignment without its value.  A quoted key can have an equals sign too."""
    for sign in re.finditer("=", assignment):
        with suppress(tomllib.TOMLDecodeError):
            return tomllib.loads(f"{assignment[: sign.end()]} 0")
    raise AssertionError(assignment)


def _names(document: Any) -> tuple[str, ...]:
    names = []
    while isinstance(document, dict) and document:
        ((name, document),) = document.items()
        names.append(name)
    return tuple(names)


def _starts_with(keys: Keys, start: Keys) -> bool:
    return keys[: len(start)] == start


def _ends_blank(section: _Section) -> bool:
    return bool(section.body) and section.body[-1].text.isspace()


def _after_blank_lines(statements: list[_Statement]) -> list[_Statement]:
    first = next((index for index, each in enumerate(statements) if not each.text.isspace()), len(statements))
    return statements[first:]


def _at(value: Any, keys: Keys) -> Any:
    for key in keys:
        value = value[key]
    return value


def _extend(document: Any, keys: Keys, items: Sequence[Any]) -> None:
    array = _at(document, keys[:-1]).setdefault(keys[-1], _item([]))
    for item in items:
        array.append(_item(item))


def _dotted(names: Sequence[str]) -> str:
    import tomlkit

    return ".".join(tomlkit.key(name).as_string() for name in names)


def _item(value: Any) -> Any:
    """Return tomlkit's form of a value, in which every table is inline."""
    import tomlkit

    if isinstance(value, dict):
        pairs = ", ".join(f"{_dotted([key])} = {_item(each).as_string()}" for key, each in value.items())
        return tomlkit.value(f"{{ {pairs} }}" if pairs else "{}")
    if isinstance(value, list):
        return tomlkit.value(f"[{', '.join(_item(each).as_string() for each in value)}]")
    return tomlkit.item(value)
