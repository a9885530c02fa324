"""Moves the publications, security labels and tablespace of a table to the new copy that replaces it.

The catalog refers to a table by its OID, so all this would go with the old table.  What cannot be moved stops the
switch, since the table would otherwise leave a publication or a subscription without anybody noticing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import table_name, tree_sql
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit.catalogue import SchemaRefused

# Each part of the old table, with the part of the new one that takes the same rows.
PARTS = f"""
    WITH old AS ({tree_sql("%s::regclass::oid")}), new AS ({tree_sql("%s::regclass::oid")})
    SELECT old.oid, new.oid, old.joined = '' FROM old LEFT JOIN new ON old.joined = '' AND new.joined = ''
        OR old.joined != '' AND new.joined != '' AND
            pg_get_partition_constraintdef(old.oid) IS NOT DISTINCT FROM pg_get_partition_constraintdef(new.oid)
"""
IMMOVABLE = """
    SELECT format('it is in the subscription %I', subname) FROM pg_subscription_rel
        JOIN pg_subscription s ON s.oid = srsubid WHERE srrelid = {old}
    UNION ALL SELECT format('it belongs to the table %s', inhparent::regclass) FROM pg_inherits
        WHERE inhrelid = {old} AND inhparent NOT IN (SELECT inhparent FROM pg_inherits WHERE inhrelid = {new})
    UNION ALL SELECT format('the table %s inherits from it', inhrelid::regclass) FROM pg_inherits
        JOIN pg_class c ON c.oid = inhrelid AND NOT relispartition WHERE inhparent = {old}
    UNION ALL SELECT 'it belongs to the ' || pg_describe_object(refclassid, refobjid, 0) FROM pg_depend
        WHERE (classid, objid, deptype) = ('pg_class'::regclass, {old}, 'e')
"""
# The columns for a column list and a row filter are there from version 15.
ENTRIES = """
    SELECT pubname, pg_has_role(pubowner, 'USAGE'), {clauses}
    FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
    WHERE prrelid = {old} AND p.oid NOT IN (SELECT prpubid FROM pg_publication_rel WHERE prrelid = {new})
    ORDER BY 1
"""
CLAUSES = """concat(
    (SELECT ' (' || string_agg(quote_ident(attname), ', ' ORDER BY attnum) || ')' FROM pg_attribute
        WHERE attrelid = prrelid AND attnum = ANY (prattrs)),
    ' WHERE (' || pg_get_expr(prqual, prrelid) || ')')"""
# The label of a column that the new table lacks is not needed any more.
LABELS = """
    SELECT format('SECURITY LABEL FOR %I ON %s IS %L', provider, CASE objsubid
        WHEN 0 THEN 'TABLE ' || {new}::regclass ELSE format('COLUMN %s.%I', {new}::regclass, attname) END, label)
    FROM pg_seclabel LEFT JOIN pg_attribute ON (attrelid, attnum) = (objoid, objsubid)
    WHERE (classoid, objoid) = ('pg_class'::regclass, {old})
        AND (objsubid = 0 OR attname IN (SELECT attname FROM pg_attribute WHERE attrelid = {new}))
"""
TABLESPACE = """
    SELECT format('ALTER TABLE %s SET TABLESPACE %I', {new}::regclass, spcname)
    FROM pg_class c JOIN pg_tablespace t ON t.oid = reltablespace WHERE c.oid = {old}
"""
# The server checks a table's publications when it plans these.
TRIALS = """
    SELECT format('EXPLAIN DELETE FROM %1$s; EXPLAIN UPDATE %1$s SET %2$I = DEFAULT', attrelid::regclass, attname)
    FROM pg_attribute WHERE attrelid = {new} AND attnum > 0 AND NOT attisdropped ORDER BY attnum LIMIT 1
"""
LEAVE = "Take the table out of that publication, and add it again once the hub has replaced it"


class Part(NamedTuple):
    """A part pairs the OID of the old table, or of one of its partitions, with that of its successor."""

    old: int
    new: int | None
    is_whole: bool


class Entry(NamedTuple):
    publication: str
    is_owned: bool  # by the hub's role
    clauses: str  # its column list and its row filter, in SQL


class Attachments:
    """One object serves one replacement of a table.  Its methods raise SchemaRefused, and the errors of psycopg2."""

    def __init__(self, db: Database, run: Callable[..., None], old: str, new: str) -> None:
        """`old` and `new` are resources, and `run` runs statements that change the schema."""
        self._db, self._run = db, run
        self._parts = [Part(*row) for row in db.query(PARTS, table_name(old), table_name(new))]

    def require_movable(self) -> None:
        for part in self._parts:
            for (obstacle,) in self._ask(IMMOVABLE, part) if part.is_whole else ():
                raise SchemaRefused(f"{obstacle}, which the new table cannot take over")
            for entry in self._entries(part):
                if part.new is None:
                    raise SchemaRefused(f"the publication {entry.publication} has a partition that it lacks. {LEAVE}")
                if not entry.is_owned:
                    raise SchemaRefused(
                        f"only the owner of the publication {entry.publication} can add the new table to it. {LEAVE}. "
                        "Or make the hub's role a member of that owner"
                    )

    def partitions(self) -> dict[str, str]:
        """Return the names of the new table's partitions by those of the old one's, in SQL."""
        return {self._name(part.old): self._name(part.new) for part in self._parts if part.new and not part.is_whole}

    def move_to_tablespaces(self) -> None:
        """Move the new table to the old one's tablespace.  That copies files, so call it before locking the old one."""
        for (statement,) in (row for part in self._parts if part.new for row in self._ask(TABLESPACE, part)):
            self._run(statement)

    def move(self) -> list[str]:
        """Give the new table the labels and the publications, and return the names of those publications.

        Call it last, so that they do not send the rows with which the new table was filled.
        """
        publications = []
        for part in (each for each in self._parts if each.new):
            for (statement,) in self._ask(LABELS, part):
                self._run(statement)
            for entry in list(self._entries(part)):
                self._publish(part, entry)
                publications.append(entry.publication)
        return sorted(set(publications))

    def _publish(self, part: Part, entry: Entry) -> None:
        """Add the new table to a publication, and check that the server still allows updates and deletions in it.

        It does not if the entry's column list or row filter does not fit the new key.
        """
        adding = f"ALTER PUBLICATION {quote(entry.publication)} ADD TABLE ONLY {self._name(part.new)}{entry.clauses}"
        try:
            self._run(adding, *(statement for (statement,) in self._ask(TRIALS, part)))
        except SchemaRefused as error:
            if error.is_passing:
                raise
            reason = f"the new table does not fit its entry in the publication {entry.publication} ({error}). {LEAVE}"
            raise SchemaRefused(reason) from None

    def _entries(self, part: Part) -> Iterator[Entry]:
        """Return the entries to move.  A plain one in the hub's publication is left to the stream, which adds it."""
        clauses = CLAUSES if self._db.server.version >= 15_0000 else "''"
        entries = (Entry(*row) for row in self._ask(ENTRIES, part, clauses=clauses))
        return (each for each in entries if each.publication != self._db.publication or each.clauses)

    def _ask(self, query: str, part: Part, **more: str) -> list[Any]:
        return self._db.query(query.format(old=f"{part.old:d}::oid", new=f"{part.new or 0:d}::oid", **more))

    def _name(self, oid: int | None) -> str:
        return str(self._db.one("SELECT %s::oid::regclass::text", oid))
