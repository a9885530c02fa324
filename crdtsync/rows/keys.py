"""Row keys: building them from keys and field names, and parsing them.

    rowkey := name 0x00 object
    object := 'm' field 0x00 object          a map; descends
            | type tail
            | 'A'..'Z' kind bytes            an extension type; kind is the row kind, a cell ends with its actor
    tail   := gcounter, pncounter: 4-byte big-endian actor index | gset, orset: element bytes | others: empty

System rows (deadlines, reservations, cursors) are extension rows under the empty name, so they sort before all keys.

Rows sort by key, then field by field, so the rows of an object are contiguous. Names and fields are UTF-8 without NUL
or lone surrogates, and are not normalized (NFC and NFD are different keys). Names have 1 to 255 bytes, fields 0 to 255,
and bucket names 1 to 64. A complete row key (key, fields and element) has at most ROW_KEY_MAX bytes.
"""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.errors import InvalidKey, ValueTooLarge
from crdtsync.kernels import PlaceState, name_prefix

NAME_MAX = 255
BUCKET_MAX = 64
REQUEST_MAX = 64  # UTF-8 bytes of a request id: a UUID or a ULID with room for a prefix
FIELDS_MAX = 16  # default of ClusterSettings.depth_max
ROW_KEY_MAX = 65_536  # for local writes; row keys from peers may be 1 KiB longer
MAP = b"m"
SYSTEM = b"\0"  # prefix of all system rows
AFTER_SYSTEM = b"\0\xff"  # system rows sort before this row key, all other rows after it
POLICY_BUCKET, AUDIT_BUCKET = "~crdtsync-access", "~crdtsync-audit"
NODES_BUCKET = "~crdtsync-nodes"  # the addresses at which members serve clients; see service/directory.py
# Not listed, and closed to every remote caller.
RESERVED_BUCKETS = frozenset((POLICY_BUCKET, AUDIT_BUCKET, NODES_BUCKET))


def check_name(name: str, what: str = "A key", most: int = NAME_MAX, least: int = 1) -> bytes:
    """Validate a name and return its UTF-8 bytes. Raises InvalidKey, with `what` as the subject of the message."""
    if not isinstance(name, str):
        raise InvalidKey(f"{what} is of type {type(name).__name__}; it must be a str.", hint="Convert it: str(x).")
    try:
        text = str.encode(name)
    except UnicodeEncodeError as error:
        raise InvalidKey(f"{what} holds a lone surrogate at position {error.start}; it is not text.") from None
    if not least <= len(text) <= most:
        size = "is empty" if not text else f"takes {len(text)} bytes of UTF-8"
        raise InvalidKey(f"{what} {size}; it may have {least} to {most}.")
    if 0 in text:
        raise InvalidKey(f"{what} contains NUL.")
    return text


def check_field(field: str, most: int = NAME_MAX) -> bytes:
    """Validate a field name, which may be empty, and return its UTF-8 bytes. Raises InvalidKey."""
    return check_name(field, "A field name", most, 0)


def check_bucket(name: str) -> str:
    """Validate a bucket name and return it as a plain str. Raises InvalidKey."""
    return check_name(name, "A bucket name", BUCKET_MAX).decode()


def check_prefix(prefix: str) -> bytes:
    """Validate a key prefix, which may be empty, and return its UTF-8 bytes. Raises InvalidKey."""
    return check_name(prefix, "A prefix", NAME_MAX, 0)


def check_range(start: str, stop: str) -> tuple[bytes, bytes]:
    """Validate the ends of a range of keys, which may be empty, and return their UTF-8 bytes. Raises InvalidKey."""
    return check_name(start, "The key in `start`", least=0), check_name(stop, "The key in `stop`", least=0)


class Place(PlaceState):
    """The location of one object. Its rows are those whose row key starts with `prefix`.

    - `name`: the key.
    - `fields`: the path inside the key's map; () for a top-level object.
    - `code`: the type byte.
    - `prefix`: the common prefix of the object's row keys, ending with the type byte.
    - `levels`: the prefixes of the object's field and of the enclosing fields, innermost first.
    """

    __slots__ = ()

    def element(self, element: bytes) -> bytes:
        """Return the row key of a canonically encoded set element. Raises ValueTooLarge."""
        rowkey = self.prefix + element
        if len(rowkey) > ROW_KEY_MAX:
            raise ValueTooLarge(
                f"An element takes {len(element):,} bytes; the limit, with its key and fields, is {ROW_KEY_MAX:,}.",
                hint="Keep large values in a register and their names in the set.",
            )
        return rowkey

    def field(self, field: bytes) -> bytes:
        """Return the row key prefix of one field of this map."""
        return self.prefix + field + b"\0"

    def slot(self, field: bytes) -> Place:
        """Return an untyped place that covers one field of this map, for example to test whether it exists."""
        return Place(self.name, (*self.fields, field.decode()), b"", self.field(field), ())

    def inside(self, field: str, code: bytes, depth_max: int = FIELDS_MAX, most: int = NAME_MAX) -> Place:
        """Return the place of the object of type `code` in a field of this map.

        Raises InvalidKey if the field name is invalid or longer than `most` bytes, or nests deeper than `depth_max`.
        """
        if (place := self._inside(field, code, depth_max, most)) is not None:
            return place
        if len(self.fields) >= depth_max:
            raise InvalidKey(f"A map field nests deeper than {depth_max} maps.")
        return self.inside(check_field(field, most).decode(), code, depth_max, most)  # a subclass of str


def top(name: str, code: bytes, most: int = NAME_MAX) -> Place:
    """Return the place of the object of type `code` under a key of at most `most` bytes. Raises InvalidKey."""
    prefix = name_prefix(name, code, most)
    if prefix is None:  # an invalid name, which raises with the reason, or a subclass of str
        text = check_name(name, "A key", most)
        name, prefix = text.decode(), text + b"\0" + code
    return Place(name, (), code, prefix, ())


def is_extension(code: bytes) -> bool:
    """Return whether a type byte belongs to an extension type."""
    return code.isupper()


class Parsed(NamedTuple):
    """The components of a row key."""

    name: str
    fields: tuple[str, ...]
    code: bytes  # type byte
    prefix: bytes  # the object's prefix
    tail: bytes  # a cell's actor index, an encoded element, or empty


def parse(rowkey: bytes) -> Parsed:
    """Parse a well-formed row key. The store validates every row key that it accepts."""
    end = rowkey.index(0)
    name, fields, at = rowkey[:end].decode(), [], end + 1
    while rowkey[at] == 0x6D:  # 'm'
        end = rowkey.index(0, at + 1)
        fields.append(rowkey[at + 1 : end].decode())
        at = end + 1
    return Parsed(name, tuple(fields), rowkey[at : at + 1], rowkey[: at + 1], rowkey[at + 1 :])


def place_of(rowkey: bytes) -> Place:
    """Return the place of the object that a row key, or an object's prefix, belongs to."""
    parsed = parse(rowkey)
    place = top(parsed.name, MAP if parsed.fields else parsed.code)
    for depth, field in enumerate(parsed.fields, 1):
        place = place.inside(field, MAP if depth < len(parsed.fields) else parsed.code, depth)
    return place


def map_prefix(key: bytes) -> bytes:
    """Return the prefix of the top-level map that a key belongs to, or b"" if there is none."""
    end = key.find(0) + 2
    return key[:end] if end > 2 and key[end - 1 : end] == b"m" else b""


def object_prefix(rowkey: bytes) -> bytes:
    """Return the prefix that a row key shares with all other rows of its object."""
    at = rowkey.index(0) + 1
    while rowkey[at] == 0x6D:
        at = rowkey.index(0, at + 1) + 1
    return rowkey[: at + 1]


def name_of(rowkey: bytes, start: int = 0) -> bytes:
    """Return the row key up to the end of the name (a key, or a field of a map) that begins at `start`."""
    return rowkey[: rowkey.index(0, start)]


def after_name(name: bytes) -> bytes:
    """Return a row key that sorts after all rows of `name` and before the rows of every later name."""
    return name + b"\x01"


def after_object(prefix: bytes) -> bytes:
    """Return a row key just past all rows of an object or field. `prefix` ends with a type byte or NUL, never 0xFF."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))
