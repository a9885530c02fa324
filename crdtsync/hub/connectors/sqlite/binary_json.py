"""Reads the BLOBs that SQLite's JSON functions take for documents, also where Python's SQLite is too old for that.

From 3.45, `jsonb()` and its relatives return the binary form, JSONB.  Each element has a header with its type and size,
and then a payload: the spelling of a number or a string, or the elements of an array or an object.  Some drivers also
store the text of a document as a BLOB.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass

from crdtsync.hub.kit import jsontext

NULL, TRUE, FALSE, INT, INT5, FLOAT, FLOAT5, TEXT, TEXTJ, TEXT5, TEXTRAW, ARRAY, OBJECT = range(13)  # 5 is for JSON5
CONSTANTS = {NULL: "null", TRUE: "true", FALSE: "false"}
BRACKETS = {ARRAY: "[]", OBJECT: "{}"}
SIZE_BYTES = {12: 1, 13: 2, 14: 4, 15: 8}  # that follow the first byte of a header, by its upper half
NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
STRING = re.compile(r'(?:[^"\\\0-\x1f]++|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*+')
ESCAPE_OF_JSON5 = re.compile(r'\\x[0-9a-fA-F]{2}|\\\r\n|\\.|["\0-\x1f]', re.DOTALL)
IN_JSON = {"\\'": "'", "\\v": "\\u000b", "\\0": "\\u0000", '"': '\\"'}
IN_JSON |= {f"\\{line_end}": "" for line_end in ("\n", "\r", "\r\n", "\u2028", "\u2029")}


@dataclass
class _Container:
    kind: int
    end: int  # of its payload in the BLOB
    count: int = 0  # of its elements so far.  An object has two for each member

    @property
    def awaits_name(self) -> bool:
        return self.kind == OBJECT and self.count % 2 == 0

    @property
    def separator(self) -> str:
        """The text before its next element."""
        return "" if not self.count else "," if self.kind == ARRAY or self.awaits_name else ":"


def document_in(blob: bytes) -> str | None:
    """Return the text of the JSON document that a BLOB holds, or None if it holds none."""
    with suppress(ValueError):
        return _text_of(blob)
    with suppress(ValueError):
        jsontext.loads(text := blob.decode())
        return text
    return None


def _text_of(blob: bytes) -> str:
    """Spell JSONB as `json()` does.  It may nest deeper than Python can recurse.  Raises ValueError."""
    if _element_at(blob, 0, len(blob))[2] != len(blob):
        raise ValueError("bytes follow the document")
    parts: list[str] = []
    path, at = [_Container(ARRAY, len(blob))], 0
    while at < len(blob):
        parent = path[-1]
        kind, start, end = _element_at(blob, at, parent.end)
        if parent.awaits_name and not TEXT <= kind <= TEXTRAW:
            raise ValueError("the name of a member is no string")
        parts += parent.separator, BRACKETS[kind][0] if kind in BRACKETS else _scalar(kind, blob[start:end].decode())
        parent.count += 1
        path += [_Container(kind, end)] if kind in BRACKETS else []
        at = start if kind in BRACKETS else end
        while len(path) > 1 and path[-1].end == at:
            if (closed := path.pop()).separator == ":":
                raise ValueError("a member has no value")
            parts.append(BRACKETS[closed.kind][1])
    return "".join(parts)


def _element_at(blob: bytes, at: int, limit: int) -> tuple[int, int, int]:
    """Return the type of an element, and the start and the end of its payload."""
    if at >= limit:
        raise ValueError("an element is missing")
    size, kind = divmod(blob[at], 16)
    start = at + 1 + SIZE_BYTES.get(size, 0)
    end = start + (int.from_bytes(blob[at + 1 : start], "big") if size in SIZE_BYTES else size)
    if end > limit or kind > OBJECT:
        raise ValueError("an element has a wrong header")
    return kind, start, end


def _scalar(kind: int, payload: str) -> str:
    if kind in CONSTANTS:
        if payload:
            raise ValueError("a constant has a payload")
        return CONSTANTS[kind]
    if kind == TEXTRAW:
        return jsontext.dumps(payload).decode()
    if kind == INT5:
        payload = str(int(payload, 16))
    elif kind == FLOAT5:  # which may lack the digits on either side of its point
        payload = re.sub(r"\.(?![0-9])", ".0", re.sub(r"(?<![0-9])\.", "0.", payload))
    elif kind == TEXT5:
        payload = ESCAPE_OF_JSON5.sub(_escape_in_json, payload)
    if not (NUMBER if kind < TEXT else STRING).fullmatch(payload):
        raise ValueError("a number or a string is misspelled")
    return payload if kind < TEXT else f'"{payload}"'


def _escape_in_json(match: re.Match[str]) -> str:
    found = match[0]
    if found.startswith("\\x"):
        return f"\\u00{found[2:]}"
    return jsontext.dumps(found).decode()[1:-1] if found < " " else IN_JSON.get(found, found)
