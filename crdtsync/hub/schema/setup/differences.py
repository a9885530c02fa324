"""Says how two texts of a hub file differ: what an edit has changed, or what `--force` has discarded.

Any value or comment may hold a secret, so only the values of a few keys are shown, and comments by their lines.
"""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from crdtsync.hub.config.editor import as_list
from crdtsync.hub.config.flow_groups import EVERY_ENTITY, for_each_system
from crdtsync.hub.config.toml_lines import TOKEN
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.schema.setup import text
from crdtsync.hub.schema.setup.names import listed

SHOWN = ("direction", "ids", "merge", "start", "type", "except", "new_tables", "known_tables", "ask_above", "system")


class Place(NamedTuple):
    """A table of the file, such as the entity `order`."""

    kind: str
    name: str


class Difference(NamedTuple):
    place: Place
    key: str  # dotted.  Empty if one of the texts lacks the whole table
    old: Any  # None if it is missing, like `new`
    new: Any


def changes(before: str, after: str) -> list[str]:
    """Return a sentence for each change that leads from one valid file to the other."""
    return _sentences([(each.place, _change(each)) for each in _differences(before, after)], is_complete=False)


def discarded(before: str, after: str) -> list[str]:
    """Return a sentence for each thing that the first text says, and the second does not.  The first may be no TOML."""
    try:
        found = list(_differences(before, after))
    except (tomllib.TOMLDecodeError, RecursionError):
        return ["Discarded all of the earlier file, which was not valid TOML."]
    sentences = _sentences([(each.place, _loss(each)) for each in found], is_complete=True)
    of_init = (text.TWO_WAY, text.ONE_WAY, text.LAKE, text.RANGES)
    kept = {comment for _, comment in _comments("\n".join([after, *of_init]))}
    if lines := [str(number) for number, comment in _comments(before) if comment not in kept]:
        sentences.append(f"Discarded the comments in these lines of the earlier file: {', '.join(lines)}.")
    return sentences


def _comments(toml: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(toml.split("\n"), 1):
        yield from ((number, token[0].rstrip()) for token in TOKEN.finditer(line) if token[0].startswith("#"))


def _change(each: Difference) -> str:
    if not each.key:
        return "Added" if each.old is None else "Removed"
    if each.new is None:
        return f"Removed `{each.key}` from"
    if isinstance(each.old, list) and isinstance(each.new, list) and _is_shown(each):
        added, removed = _only_in(each.new, each.old), _only_in(each.old, each.new)
        parts = [f"added {listed(added)}"] * bool(added) + [f"removed {listed(removed)}"] * bool(removed)
        return f"Changed `{each.key}` ({' and '.join(parts)}) in"
    return f"Set {_assignment(each, each.new)} in"


def _loss(each: Difference) -> str:
    if not each.key and each.old is None:
        return "The earlier file left these tables out, but they are now copied. Added" * (each.place.kind == "entity")
    if not each.key:
        return "Discarded"
    if isinstance(each.old, list) and isinstance(each.new, list) and _is_shown(each):
        lost = _only_in(each.old, each.new)
        return f"Discarded {', '.join(lost)} from `{each.key}` in" if lost else ""
    if each.old is None:
        return f"The earlier file did not have this key. Set {_assignment(each, each.new)} in"
    return f"Discarded {_assignment(each, each.old)} in"


def _only_in(items: list[Any], others: list[Any]) -> list[str]:
    known = set(map(str, others))
    return [item for item in map(str, items) if item not in known]


def _is_shown(each: Difference) -> bool:
    return each.key.rpartition(".")[2] in SHOWN or each.key.startswith("foreign_keys.")


def _assignment(each: Difference, value: Any) -> str:
    is_shown = isinstance(value, bool) or _is_shown(each)
    return f"{each.key} = {json.dumps(value, ensure_ascii=False, default=str)}" if is_shown else f"`{each.key}`"


def _sentences(starts: list[tuple[Place, str]], *, is_complete: bool) -> list[str]:
    """One change of many entities is one sentence.  Unless `is_complete`, that names only the first few."""
    sentences = []
    for start, items in grouped(starts, lambda item: item[1]).items():
        for kind, places in grouped((place for place, _ in items), lambda place: place.kind).items() if start else ():
            names = [place.name for place in places]
            noun = kind if len(names) == 1 else "entities" if kind == "entity" else f"{kind}s"
            sentences.append(f"{start} the {noun} {', '.join(names) if is_complete else listed(names)}.")
    return sentences


def _differences(before: str, after: str) -> Iterator[Difference]:
    old, new = _tables(tomllib.loads(before)), _tables(tomllib.loads(after))
    for place in old | new:
        if place not in old or place not in new:
            yield Difference(place, "", old.get(place), new.get(place))
            continue
        old_keys, new_keys = dict(_flat(old[place])), dict(_flat(new[place]))
        for key in old_keys | new_keys:
            if old_keys.get(key) != new_keys.get(key):
                yield Difference(place, key, old_keys.get(key), new_keys.get(key))


def _tables(document: Mapping[str, Any]) -> dict[Place, Any]:
    """The document may have any mistake."""
    tables: dict[Place, Any] = {}
    for key, value in document.items():
        if key in ("systems", "entities") and isinstance(value, dict):
            tables |= {Place("system" if key == "systems" else "entity", name): keys for name, keys in value.items()}
        elif key == "flows" and isinstance(value, list) and all(isinstance(flow, dict) for flow in value):
            for name, flow in (item for table in value for item in _single_flows(table)):
                while Place("flow", name) in tables:
                    name += " (another)"
                tables[Place("flow", name)] = flow
        else:
            tables[Place("section", f"[{key}]")] = value
    return tables


def _single_flows(table: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    entities = table.get("entity", EVERY_ENTITY)
    for flow in for_each_system(table):
        for entity in as_list(entities if isinstance(entities, list) else str(entities)):
            yield f"{flow.get('system')}.{entity}", flow | {"entity": entity}


def _flat(value: Any, key: str = "") -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _flat(inner, f"{key}.{name}" if key else name)
    else:
        yield key, value
