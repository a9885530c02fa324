"""Writes a document as the text of a hub file that no person reads.  It is much faster than the editor."""

from __future__ import annotations

import json
from typing import Any

from crdtsync.hub.config.additions import Document


def text_of(document: Document) -> str:
    """Return TOML in which each system, entity and flow has a header, so that it can follow another file's text."""
    tables = [("[hub]", document["hub"])] if "hub" in document else []
    for section in ("systems", "entities"):
        tables += [(f"[{section}.{_value(name)}]", keys) for name, keys in document.get(section, {}).items()]
    tables += [("[[flows]]", keys) for keys in document.get("flows", ())]
    return "".join(f"{line}\n" for header, keys in tables for line in (header, *_assignments(keys)))


def _assignments(keys: Document) -> list[str]:
    return [f"{_value(key)} = {_value(value)}" for key, value in keys.items()]


def _value(value: Any) -> str:
    if isinstance(value, dict):
        return f"{{{', '.join(_assignments(value))}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_value, value))}]"
    if isinstance(value, float):
        return repr(value)
    return json.dumps(value, ensure_ascii=False, default=str).replace("\x7f", "\\u007f")
