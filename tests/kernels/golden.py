"""Golden vectors for the kernels: calls and their results, which must never change.

`python -m tests.kernels.golden` writes the missing files in tests/golden and never overwrites one, because stored and
replicated rows depend on these bytes. Add a new file for a new kernel.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from crdtsync import kernels
from crdtsync.kernels import Entries

GOLDEN = Path(__file__).parent.parent / "golden"
IDS = [900, 5, 70_000, 2**64 - 1]
Case = tuple[str, list[Any]]


def to_json(value: Any) -> Any:
    """Convert to JSON: bytes as {"hex": ...}, dicts as {"map": pairs}, tuples as lists, sets as sorted lists."""
    if isinstance(value, bytes):
        return {"hex": value.hex()}
    if isinstance(value, dict):
        return {"map": [[to_json(key), value[key]] for key in sorted(value)]}
    if isinstance(value, Entries):
        return to_json(value.columns())
    if isinstance(value, set):
        return sorted(value)
    return [to_json(item) for item in value] if isinstance(value, list | tuple) else value


def from_json(value: Any, depth: int = 0) -> Any:
    """Convert JSON back to arguments. The two outer levels become lists, and deeper levels (rows) become tuples."""
    if isinstance(value, dict):
        return bytes.fromhex(value["hex"]) if "hex" in value else {from_json(k): v for k, v in value["map"]}
    if isinstance(value, list):
        items = [from_json(item, depth + 1) for item in value]
        return items if depth < 2 else tuple(items)
    return value


def images(k: Any) -> dict[str, bytes]:
    """Return one encoded row of every shape."""
    presence, values = k.presence_add(None, 0, 1), k.values_set(None, 0, 7, b"\x01")
    cell = k.cell_add(k.cell_add(None, 1, 3, 40, 0), 1, 300, 0, 2)
    return {
        "added": presence,
        "added twice": k.row_repair(presence, k.presence_add(None, 3, 2**40), IDS),
        "removed": k.presence_remove(presence, 2, 128),
        "one value": values,
        "two values": k.row_repair(values, k.values_set(None, 2, 5, b"\x00"), IDS),
        "cleared": k.values_set(values, 1, 1, None),
        "written": k.latest_set(None, 0, 1, 112_000_000_000_000_000, b"\xa3abc"),
        "written at once": k.latest_set(None, 1, 9, 112_000_000_000_000_000, b"\xa3xyz"),
        "expiring": k.latest_set(None, 2, 2**32, 1, b"", 2**48),
        "deleted": k.latest_set(k.latest_set(None, 0, 1, 5, b"x"), 1, 2, 6, None),
        "counted": cell,
        "reset": k.cell_reset(cell, 0, 9),
        "reset by its owner": k.cell_reset(cell, 1, 301),
        "full": k.cell_add(None, 0, 2**64 - 1, 2**63 - 1, 2**63 - 1),
    }


def keyed(k: Any) -> list[list[bytes]]:
    """Return the rows of `images` under row keys that match their kinds, in key order."""
    tails = {0: b"o\xa1e", 1: b"v", 2: b"l", 3: b"p"}
    rows = []
    for name, image in images(k).items():
        tail = k.row_cell(image)[0].to_bytes(4, "big") if k.row_kind(image) == 3 else b""
        rows.append([name.encode() + b"\0m" + "größe".encode() + b"\0" + tails[k.row_kind(image)] + tail, image])
    return sorted(rows)


def cell_run_cases(k: Any) -> list[Case]:
    """Return calls of the kernels for WAL format 3."""
    shapes = images(k)
    return [
        ("cell_at", [shapes["counted"], 1, 2**40, 41, 2]),
        ("cell_at", [shapes["reset"], 1, 301, 2**63 - 1, 2**62]),
        ("cell_at", [shapes["reset by its owner"], 1, 400, 40, 3]),
    ]


def chunk_cases(k: Any) -> list[Case]:
    """Return calls of the kernels that validate and merge chunks."""
    rows, clock = keyed(k), {0: 7, 1: 300, 2: 2**33}
    mapping = sorted(range(len(IDS)), key=lambda actor: IDS[actor])
    columns = k.rows_pack([(key, image) for key, image in rows], {actor: at for at, actor in enumerate(mapping)})
    keys, incoming = [key for key, _ in rows], [image for _, image in rows]
    return [
        ("part_check", [len(rows), *columns, len(IDS), 2**56, 1, 100]),
        ("part_check", [len(rows), *columns, len(IDS), 2**57, 0, 100]),
        ("part_rows", [len(rows), *columns, mapping]),
        ("pairs_pack", [keys, incoming]),
        ("rows_newer", [rows, clock]),
    ]


def cases(k: Any) -> list[Case]:
    """Return calls that cover the varint, row and column kernels."""
    shapes = images(k)
    rows, clock = keyed(k), {0: 7, 1: 300, 2: 2**33}
    out: list[Case] = [("varint_encode", [value]) for value in (0, 1, 127, 128, 16_384, 2**63, 2**64 - 1)]
    out += [("varint_decode", [b"\xff\x80\x01\x05", offset]) for offset in (0, 1, 3)]
    readers = ("row_kind", "row_context", "row_dead", "row_log_dots", "row_live_dots")
    by_kind = {1: ("row_payloads",), 2: ("row_latest",), 3: ("row_cell", "row_cell_value")}
    for image in shapes.values():
        out += [(name, [image]) for name in (*readers, *by_kind.get(k.row_kind(image), ()))]
        out += [("row_covered", [image, clock]), ("row_join", [None, image, clock, IDS])]
        for other in shapes.values():
            same_owner = k.row_kind(image) != 3 or k.row_live_dots(image)[0][0] == 1
            if k.row_kind(image) == k.row_kind(other) and same_owner and other is not shapes["full"]:
                out += [("row_join", [image, other, {}, IDS]), ("row_repair", [image, other, IDS])]
                out.append(("row_conflict", [image, other]))
    out += [
        ("presence_add", [shapes["added twice"], 1, 4]),
        ("presence_remove", [shapes["added twice"], 3, 2**41]),
        ("values_set", [shapes["two values"], 3, 1, b"z" * 200]),
        ("latest_set", [shapes["deleted"], 3, 1, 7, b"again", 0]),
        ("cell_add", [shapes["reset"], 1, 301, 5, 6]),
        ("cell_reset", [shapes["counted"], 3, 1]),
    ]
    return out + column_cases(k, rows, clock)


def column_cases(k: Any, rows: list[list[bytes]], clock: dict[int, int]) -> list[Case]:
    """Return calls that pack, unpack and digest all rows at once."""
    mapping = sorted(range(len(IDS)), key=lambda actor: IDS[actor])
    positions = {actor: position for position, actor in enumerate(mapping)}
    pairs = [(key, image) for key, image in rows]
    keys, column = k.rows_pack(pairs, positions)
    return [
        ("rows_pack", [rows, positions]),
        ("rows_unpack", [len(rows), keys, column, len(IDS)]),
        ("keys_pack", [[key for key, _ in rows], positions]),
        ("keys_unpack", [len(rows), keys, len(IDS)]),
        ("keys_remap", [k.keys_unpack(len(rows), keys, len(IDS)), mapping]),
        ("rows_actors", [rows]),
        ("rows_beyond", [rows, clock]),
        *[("rows_digest", [[row]]) for row in rows],
        ("rows_digest", [rows]),
    ]


def name_cases(k: Any) -> list[Case]:
    """Return calls that build row key prefixes from valid and invalid names."""
    names = ("a", "\u00e9\u4e16", "", "a\0b", "\ud800", "x" * 255, "x" * 256, 7)
    return [("name_prefix", [name, b"g", 255]) for name in names]


def value_cases(k: Any) -> list[Case]:
    """Return calls that pack scalars at their encoding boundaries, oversized values and slow-path values."""
    edges = [2**bits + by for bits in (5, 7, 8, 15, 16, 31, 32, 63, 64) for by in (-1, 0, 1)]
    numbers = [0, *edges, *(-edge for edge in edges)]
    texts = ["", "abc", "\u00e9\u4e16", "x" * 31, "x" * 32, "x" * 255, "x" * 256, "\ud800"]
    blobs = [b"", b"\0\xff", b"x" * 255, b"x" * 256]
    others = [None, True, False, 0.0, -0.0, 1.5, -(2.0**-1074), 1e308, ["list"]]
    return [("value_pack", [value, 300]) for value in (*numbers, *texts, *blobs, *others)] + [
        ("value_pack", [value, most]) for value, most in (("abc", 4), ("abc", 3), (7, 0), (b"", 1), (b"", 2), (1.5, 8))
    ]


def vector_cases(k: Any) -> list[Case]:
    """Return calls on pairs of version vectors: equal, one behind, concurrent, with a zero entry, and empty."""
    clocks = [{}, {1: 5}, {1: 4, 2: 2**40}, {2**64 - 1: 1, 1: 5}, {3: 0}]
    pairs = [[dict(x), dict(y)] for x in clocks for y in clocks]
    return [(name, pair) for name in ("vector_covers", "vector_join", "vector_missing") for pair in pairs]


def token_cases(k: Any) -> list[Case]:
    """Return calls on valid tokens and on altered, truncated and wrong-alphabet ones."""
    contents = [b"", b"\0", bytes(range(256)), b"\xfb\xff" * 20]
    tokens = [k.token_wrap(content) for content in contents]
    others = ["", "c1.", "c2" + tokens[1][2:], tokens[2][:-1], tokens[2] + "A", tokens[3].replace("-", "+"), "c1.AAAA"]
    return [("token_wrap", [content]) for content in contents] + [("token_unwrap", [text]) for text in tokens + others]


def event_cases(k: Any) -> list[Case]:
    """Return calls on row columns in which every dot belongs to one row, and on some in which two rows share one."""
    register = k.row_repair(k.latest_set(None, 0, 1, 5, b"a"), k.latest_set(None, 1, 7, 6, b"b"), IDS)
    rows = [k.presence_add(None, 0, 2), register, k.cell_add(None, 1, 2, 1, 0), k.values_set(None, 0, 1, b"a")]
    both = [*rows, k.presence_add(None, 1, 7)]
    many = [k.presence_add(None, seq % 3, 2**40 - seq) for seq in range(300)]
    lists = [[], rows, both, many, [*many, k.presence_add(None, 299 % 3, 2**40 - 299)]]
    return [
        ("part_distinct", [len(images), b"".join(k.varint_encode(len(image)) + image for image in images)])
        for images in lists
    ]


def named_cases(k: Any) -> list[Case]:
    """Return calls that select row keys by name, with system rows and a name that is a prefix of another."""
    keys = [b"a\0l", b"\0E\1a\0", b"ab\0l", b"b\0ma\0l", b"a\0mf\0l"]
    return [("keys_named", [keys, names]) for names in ({}, {b"a": 1}, {b"ab": 1, b"b": 1})]


def size_cases(k: Any) -> list[Case]:
    """Return calls that add up the sizes of rows."""
    rows = [(b"a\0l", k.latest_set(None, 0, 1, 5, b"a")), (b"bc\0f", k.presence_add(None, 1, 300))]
    return [("rows_size", [rows[:count]]) for count in range(3)]


def main() -> None:
    k = kernels
    for path, make_cases in FILES.items():
        if path.exists():
            print(f"{path} already exists and is left unchanged")
            continue
        vectors = []
        for name, args in make_cases(k):
            stored = to_json(args)
            vectors.append([name, stored, to_json(getattr(k, name)(*from_json(stored)))])
        with path.open("x", encoding="ascii") as file:
            file.write("[\n" + ",\n".join(json.dumps(vector) for vector in vectors) + "\n]\n")


FILES: dict[Path, Callable[[Any], list[Case]]] = {
    GOLDEN / "kernels.json": cases,
    GOLDEN / "kernels-runs.json": cell_run_cases,
    GOLDEN / "kernels-parts.json": chunk_cases,
    GOLDEN / "kernels-names.json": name_cases,
    GOLDEN / "kernels-events.json": event_cases,
    GOLDEN / "kernels-vectors.json": vector_cases,
    GOLDEN / "kernels-tokens.json": token_cases,
    GOLDEN / "kernels-values.json": value_cases,
    GOLDEN / "kernels-named.json": named_cases,
    GOLDEN / "kernels-sizes.json": size_cases,
}


if __name__ == "__main__":
    main()
