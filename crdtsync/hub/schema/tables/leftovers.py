"""What an exact copy still has of the objects that its model has renamed or given up.  Nothing here calls a system."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping

from crdtsync.hub.kit.alterations import is_rule
from crdtsync.hub.kit.catalogue import ObjectId, SchemaObject
from crdtsync.hub.schema.tables.choice import Scope
from crdtsync.hub.schema.tables.likeness import Likeness

QUOTES = re.compile(r"""["`\[\]]""")
RENAMABLE = ("index", "primary key", "unique constraint", "constraint", "check", "exclusion constraint", "foreign key")

Objects = Mapping[ObjectId, SchemaObject]


def with_name(text: str, old: str, new: str, count: int = 0) -> str:
    return re.sub(rf"(?<![\w$]){re.escape(old)}(?![\w$])", lambda _: new, text, count=count)


def _without(definition: str, names: Iterable[str]) -> str:
    text = QUOTES.sub("", definition)
    for name in filter(None, names):
        text = with_name(text, QUOTES.sub("", name), "?")
    return text


def _nameless(each: SchemaObject) -> str:
    """The name comes first.  It may come again, since MySQL names an index after its column."""
    return with_name(QUOTES.sub("", each.definition), QUOTES.sub("", each.id.name), "?", count=1)


class Leftovers:
    """`copied` are the objects that the hub has made."""

    def __init__(self, model: Objects, present: Objects, copied: Collection[ObjectId], scope: Scope) -> None:
        self._model, self._present, self._copied, self._scope = model, present, copied, scope
        self._gone = [present[id] for id in copied if id in present and id not in model]

    def renamed(self) -> Iterator[tuple[SchemaObject, SchemaObject]]:
        """(as it is, as it should be), as after Rails has renamed a table's keys and its sequence along with it."""
        new = [each for id, each in self._model.items() if id not in self._present] if self._gone else []
        for old in self._gone:
            if old.id.kind == "sequence" or (old.id.kind in RENAMABLE and old.id.table in self._scope.exact):
                alike = (each for each in new if (each.id.kind, each.id.table) == (old.id.kind, old.id.table))
                if found := next((each for each in alike if self._is_same(old, each)), None):
                    new.remove(found)
                    yield old, found

    def _is_same(self, old: SchemaObject, new: SchemaObject) -> bool:
        if old.id.kind == "sequence":
            users = (each.id for each in self._present.values() if each.id.kind == "column" and old.id in each.needs)
            return any(id in self._model and new.id in self._model[id].needs for id in users)
        nameless = _nameless(old)
        if len(nameless) < 2:  # SQLite's constraints without a name have their text as their id
            return bool(nameless) and _without(old.definition, ()) == _without(new.definition, ())
        return nameless == _nameless(new)

    def given_up(self) -> Iterator[SchemaObject]:
        """The rules.  Foreign keys come first, since they need the unique keys of their parents."""
        rules = (each for each in self._gone if is_rule(each) and each.id.table in self._scope.exact)
        yield from sorted(rules, key=lambda each: each.id.kind != "foreign key")
        for id in self._copied if self._scope.formerly_exact else ():
            likeness, present = self._scope.formerly_exact.get(id.table), self._present.get(id)
            if likeness and present and is_rule(present) and not self._still_holds(present, likeness):
                yield present

    def ordinary_indexes(self) -> list[SchemaObject]:
        indexes = (each for each in self._gone if each.id.kind == "index" and not is_rule(each))
        return [each for each in indexes if each.id.table in self._scope.exact]

    def _still_holds(self, present: SchemaObject, likeness: Likeness) -> bool:
        """For a table with other names than its model, which gets new rules as between kinds.  `keys` sees to keys."""
        if present.id.kind in ("foreign key", "unique constraint") or present.definition.upper().startswith("UNIQUE ("):
            return True
        if (wanted := self._model.get(present.id._replace(table=likeness.model.name))) is None:
            return False
        names = [likeness.flow.resource, likeness.model.name, *likeness.names(), *likeness.names().values()]
        is_program = present.id.kind in ("trigger", "rule")
        return is_program or _without(present.definition, names) == _without(wanted.definition, names)
