"""The expressions of a hub file: JMESPath, plain paths, and names of Python functions."""

from __future__ import annotations

import importlib
import json
import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

import jmespath
import msgspec

from crdtsync.hub.kit.json_null import JsonText, as_none, parsed

MISSING: Any = object()  # a field that was not sent
DEPTH_MAX = 450  # of an expression's tree.  Evaluating a level takes two of Python's 1,000 frames
FUNCTION = re.compile(r"[\w.]+:\w+")
# A text, a literal, or a name that neither follows a dot nor is that of a function or of a key in a new object.
NAME_OR_VALUE = re.compile(r"""'(?:[^'\\]|\\.)*'|`(?:[^`\\]|\\.)*`|(\.\s*)?("(?:[^"\\]|\\.)*"|\w+)(\s*[(:])?""")


def _compile(expression: str) -> Any:
    try:
        compiled = jmespath.compile(expression)
    except RecursionError:
        raise _too_deep(expression) from None
    except jmespath.exceptions.JMESPathError as error:
        reason = str(error).splitlines()[0].split(", for expression")[0]
        raise ValueError(
            f"{expression!r} is not a JMESPath expression ({reason}). Write a name with spaces or dashes in "
            "double quotes, text in single quotes and a number in backticks."
        ) from None
    if len(expression) > DEPTH_MAX and _depth(compiled.parsed) > DEPTH_MAX:  # it would fail for every record
        raise _too_deep(expression)
    return compiled


def _depth(tree: Any) -> int:
    depth, level = 0, [tree]
    while level:
        depth, level = depth + 1, [child for node in level for child in _children(node)]
    return depth


def _children(node: dict[str, Any]) -> list[dict[str, Any]]:
    """The nodes below one of an expression's tree.  The lists and objects in a literal count as nodes too."""
    if node["type"] != "literal":
        return [child for child in node["children"] if isinstance(child, dict)]
    value = node["value"]
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else []
    return [{"type": "literal", "value": item} for item in items]


def _too_deep(expression: str) -> ValueError:
    return ValueError(
        f"The expression that begins with {expression[:40]!r} is nested too deeply, or has too many operators. "
        "Simplify it. To test for one of many values, write: contains(['a', 'b'], field)"
    )


def plain_path(expression: str) -> tuple[str, ...] | None:
    """The names in an expression such as `a.b`, or None if it is anything more.  Raises ValueError if it is invalid."""
    tree = _compile(expression).parsed
    parts = tree["children"] if tree["type"] == "subexpression" else [tree]
    return tuple(part["value"] for part in parts) if all(part["type"] == "field" for part in parts) else None


def getter(expression: str) -> Callable[[Any], Any]:
    """A function that evaluates the expression, and returns MISSING if the data lacks what the expression reads."""
    path = plain_path(expression)
    if path is None:
        compiled, names = _compile(expression), roots(expression)
        return lambda data: MISSING if names and names.isdisjoint(data) else compiled.search(data)
    if len(path) == 1:
        name = path[0]
        return lambda data: data.get(name, MISSING)

    def follow(data: Any) -> Any:
        for name in path:
            if not isinstance(data, dict):
                return MISSING if data is MISSING else None
            data = data.get(name, MISSING)
        return data

    return follow


def roots(expression: str) -> set[str]:
    """The top-level names that an expression reads."""
    return _roots(_compile(expression).parsed)


def with_roots(expression: str, names: Mapping[str, str]) -> str:
    """The expression with other top-level names."""
    if not expression or FUNCTION.fullmatch(expression) or not (changing := roots(expression) & names.keys()):
        return expression

    def replaced(match: re.Match[str]) -> str:
        name = json.loads(match[2]) if (match[2] or "").startswith('"') else match[2]
        if match[1] or match[3] or name not in changing:
            return match[0]
        is_plain = re.fullmatch(r"[A-Za-z_]\w*", names[name], re.ASCII)
        return names[name] if is_plain else json.dumps(names[name], ensure_ascii=False)

    return NAME_OR_VALUE.sub(replaced, expression)


def _roots(tree: Any) -> set[str]:
    if not isinstance(tree, dict):
        return set()
    if tree["type"] == "field":
        return {tree["value"]}
    chained = tree["type"] in ("subexpression", "index_expression", "pipe") or tree["type"].endswith("projection")
    children = [] if tree["type"] == "expref" else tree["children"][:1] if chained else tree["children"]
    return {name for child in children for name in _roots(child)}


def predicate(expression: str) -> Callable[[dict[str, Any]], bool]:
    """A condition on a record: JMESPath on its JSON form, or "module:function" on the record itself."""
    if FUNCTION.fullmatch(expression):
        call = function(expression)
        return lambda record: bool(call(as_none(record)))
    _compile(expression)  # so that an error quotes what the user wrote
    compiled = _compile(f"!(!({expression}))")  # JMESPath's own idea of truth
    return lambda record: bool(compiled.search(json_form(record)))


def json_form(value: Any) -> Any:
    """A value as JMESPath and JSON Schema understand it: decimals are numbers, and dates ISO 8601 text."""
    if value is None or isinstance(value, str | int | float):
        return value
    if type(value) is JsonText:
        return json_form(parsed(value))
    if isinstance(value, dict):
        return {key: json_form(item) for key, item in value.items()}
    if isinstance(value, list):
        return [json_form(item) for item in value]
    return float(value) if isinstance(value, Decimal) else msgspec.to_builtins(value)


def function(name: str) -> Callable[..., Any]:
    """The function that "module:function" names.  Raises ValueError."""
    if not FUNCTION.fullmatch(name):
        raise ValueError(f'{name!r} must have the form "module:function".')
    module, _, attribute = name.partition(":")
    try:
        found: Callable[..., Any] = getattr(importlib.import_module(module), attribute)
    except Exception as error:
        raise ValueError(f"Cannot load {name}: {error}. Put the module beside the hub file, or install it.") from error
    return found


def put(data: dict[str, Any], path: tuple[str, ...], value: Any) -> None:
    """Set the value at a plain path."""
    for name in path[:-1]:
        data = data.setdefault(name, {})
    data[path[-1]] = value
