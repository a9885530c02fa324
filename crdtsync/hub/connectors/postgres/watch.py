"""Keeps the tables of the inbound flows published, and notices when their rows change behind the stream's back."""

from __future__ import annotations

import time

from crdtsync.hub.connector import Gap, Unavailable
from crdtsync.hub.connectors.postgres import shapes
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.position import Position
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.postgres.rows import Source
from crdtsync.hub.connectors.postgres.schema import reading

PUBLISH_SECONDS = 5.0  # how often to try the flows that are blocked, and to look for other changes of the schema
SECONDS_PER_TABLE = 0.4  # the same for many tables, while none is blocked


class Watch:
    """It keeps what it knows in a position, so it also notices what happened while the hub was stopped."""

    def __init__(self, db: Database, publication: Publication, position: Position) -> None:
        self._db, self._publication, self._position = db, publication, position
        self.sources: list[Source] = []
        self.blocked: dict[str, str] = {}  # as in `Page.blocked`
        self._catalog: dict[int, shapes.Entry] = {}
        self._publish_at = 0.0
        self._version = ""  # the schema's, from before the last thorough look

    def look(self, *, thoroughly: bool = False) -> list[Gap]:
        """The gaps since the last look.  Raises Unavailable if no flow can be read, so that the log waits for them."""
        if self.sources and not (thoroughly or self._has_work()):
            return []
        version = reading.version(self._db)
        sources, memberships, blocked = self._publication.publish()
        if not sources:
            raise Unavailable(next(iter(blocked.values())))
        self.sources, self.blocked, self._version = sources, blocked, version
        self._catalog = self._read_catalog()
        self._rest()
        if any(self._is_outdated(source) for source in sources):  # a migration came between the two queries
            return self.look(thoroughly=True)
        with self._db.catalog.one_look():
            is_loaded = self._note_publication()
            gaps = [*self._note_blocked(), *self._note_tables(memberships)]
        if is_loaded:
            self.note_restore()
            reason = "The publication and its tables were created again, as by loading a dump."
            return [Gap(reason, "restored", is_replaced=True)]  # their rows may still be coming
        return gaps

    def _has_work(self) -> bool:
        """It takes one small request.  The version of the whole schema shows more, but costs the server more."""
        if time.monotonic() < self._publish_at:
            return self._read_catalog() != self._catalog
        if self.blocked or self._publication.lacks_old_rows or reading.version(self._db) != self._version:
            return True
        self._rest()
        return False

    def _rest(self) -> None:
        rest = PUBLISH_SECONDS if self.blocked else max(PUBLISH_SECONDS, SECONDS_PER_TABLE * len(self.sources))
        self._publish_at = time.monotonic() + rest

    def note_restore(self) -> None:
        """The tables that cannot be read yet, as while a dump is being loaded, have been restored too."""
        self._position.restores += 1
        self._position.blocked = dict.fromkeys(self._position.blocked, "restored")

    def attributes_of(self, table: int) -> list[shapes.Attribute]:
        """By its OID, as of the last look."""
        return self._catalog[table].attributes if table in self._catalog else []

    def _read_catalog(self) -> dict[int, shapes.Entry]:
        return shapes.read_catalog(self._db, [source.table.oid for source in self.sources])

    def _is_outdated(self, source: Source) -> bool:
        entry, table = self._catalog.get(source.table.oid), source.table
        if entry is None or (entry.schema, entry.name) != (table.schema, table.name):
            return True
        return [each.name for each in entry.attributes if each.type] != list(table.columns)

    def _note_publication(self) -> bool:
        """Whether it was replaced together with a table, which no ordinary migration does."""
        position, before = self._position, self._position.publication
        position.publication, earlier = self._publication.oid(), shapes.unpack(position.shapes)
        if before in (0, position.publication):
            return False
        oids = {each.first_resource: each.table.oid for each in self.sources}
        return any(name in earlier and earlier[name].oid != oid for name, oid in oids.items())

    def _note_blocked(self) -> list[Gap]:
        before = self._position.blocked
        self._position.blocked, gaps = {}, []
        for flow in self._publication.flows:
            if flow.name in self.blocked:
                kind = before.get(flow.name) or ("lost" if self._db.oid_of(flow.resource) else "emptied")
                self._position.blocked[flow.name] = kind
            elif flow.name in before:
                reason = f"The flow {flow.name} could not be read for a while."
                is_replaced = before[flow.name] == "emptied"  # it was missing
                gaps.append(Gap(reason, "lost" if is_replaced else before[flow.name], flow.resource, "", is_replaced))
        return gaps

    def _note_tables(self, memberships: dict[str, int | None]) -> list[Gap]:
        position, gaps = self._position, []
        earlier, streams_truncate = shapes.unpack(position.shapes), self._publication.has_truncate()
        entries = {source.first_resource: self._catalog[source.table.oid] for source in self.sources}
        for source in self.sources:
            resource, first = source.resource, source.first_resource
            if position.tables.get(first, memberships[resource]) != memberships[resource]:
                reason = f"The table {resource} was replaced, or was out of the publication for a while."
                is_replaced = first in earlier and earlier[first].oid != source.table.oid
                gaps.append(Gap(reason, resource=resource, is_replaced=is_replaced))
            elif first in earlier and not source.outbox:  # only the inserts of an outbox count
                shape, entry = earlier[first], entries[first]
                gap = shapes.migration(self._db, source, shape, entry, streams_truncate=streams_truncate)
                gaps += [gap] if gap else []
        position.tables = {source.first_resource: memberships[source.resource] for source in self.sources}
        position.shapes = shapes.pack({resource: shapes.shape_of(entry) for resource, entry in entries.items()})
        return gaps
