"""An object of a schema as the catalog lists it, and as the hub passes it to another database."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import Struct

from crdtsync.hub.kit.catalogue import SchemaObject
from crdtsync.hub.kit.rights import Access

GUARDED_KINDS = ("trigger", "rule")


class Attribute(Struct, frozen=True):
    """A column.  All texts are SQL, apart from `name`."""

    name: str
    sql: str
    number: int
    type: str
    collation: str  # empty: that of its type
    default: str  # or the expression of a generated column
    generated: str  # "STORED", "VIRTUAL" or empty
    is_required: bool
    requirement: str  # from version 18, the name of its own NOT NULL constraint
    is_local: bool  # and not only inherited
    identity: str  # "ALWAYS", "BY DEFAULT" or empty
    sequence: str  # the options of its identity
    options: list[str]  # each follows ALTER COLUMN

    @property
    def collated_type(self) -> str:
        return f"{self.type} COLLATE {self.collation}" if self.collation else self.type


class Entry(Struct):
    """An address is "catalog/OID", or "catalog/OID/number" for a column, with the OID of the catalog."""

    address: str
    kind: str
    name: str
    create: list[str | None]  # a statement that does not apply is None
    replace: list[str | None] = []  # these change an earlier version of it in place
    drop: str = ""  # only of what holds no data, so that it can be created again
    definition: str | None = None  # None: its statements
    namespace: str | None = None
    owner: str = ""  # the address of the relation or type that it belongs to
    is_part: bool = False  # the statements of its owner create it too
    waits: bool = False
    needs: list[str] = []  # addresses, besides those in pg_depend
    word: str = ""  # by which the body of a function names it
    body: str = ""  # of a function
    table: str = ""  # of a table: its resource
    attribute: Attribute | None = None  # of a column
    own_identity: str = ""  # of a replica identity: its setting, such as FULL, if it is the hub that has set it


@dataclass(frozen=True, slots=True)
class PostgresObject(SchemaObject):
    """The fields mean the same as in an `Entry`."""

    replace: tuple[str, ...] = ()
    drop: str = ""
    attribute: Attribute | None = None
    relation: str = ""  # in SQL, the relation that it belongs to: for a partition, its parent
    access: Access | None = None
    own_identity: str = ""
