"""Keeps records linked to their rows when the file changes a direction or the ids, or leaves a table out for a while.

`note` only stores each change among the hub's lasting decisions, before any task starts.  `carry_places`,
`stages/inbound/resumption.py` and `rules/ids/` act on those.
"""

from __future__ import annotations

import copy
import math
from collections import defaultdict
from collections.abc import Iterator

from crdtsync.errors import ConfigError
from crdtsync.hub.config.ids import column_of, field_of, has_local_ids, holds_rows, is_local, path_of
from crdtsync.hub.config.mirrors import may_be_mirror
from crdtsync.hub.config.routes import Route, places_name
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records.claims import UNSURVEYED, Claims, Survey
from crdtsync.hub.records.places import copy_places, drop_places
from crdtsync.hub.runtime import keyless
from crdtsync.hub.spec import Entity, Flow, HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate.addresses import holds_records
from crdtsync.hub.stages.outbound.mirror.switching import end_mirror, mirrored_since
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_read_all_rows, is_read
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.inventory.decisions import Copy, Decisions, Holder
from crdtsync.hub.store.logs import cursors

UNREAD = (
    "{system} is no longer read for {tables}. The hub replaces the edits there that it has not read yet, and saves "
    "those rows."
)
UNWRITTEN = "{system} is no longer written for {tables}. Changes that have not reached it yet stay in the hub."
COPIED = (
    "{system} has been a copy for {tables}. Where its rows differ, the hub's values win, and it saves those rows. Rows "
    "that only {system} has are new."
)
NAMES_MAX = 5


def check(pipeline: Pipeline) -> None:
    """Raises ConfigError for a change after which rows would no longer be those of their records.  It only reads."""
    config, stored = pipeline.config, decisions.Stored(pipeline.state)
    for name, entity in config.entities.items():
        before = stored.of(name)
        _check_references(config, entity, before)
        keyless.check(pipeline, name, before)


def _check_references(config: HubConfig, entity: Entity, before: Decisions) -> None:
    """Untranslated, a local id names another row in each database."""
    renamed = {parent for field, parent in entity.foreign_keys.items() if field not in before.references}
    flows = [flow for flow in config.flows_about(entity.name) if holds_rows(config, flow)]
    for field, parent in before.references.items():
        if field in entity.foreign_keys or field in entity.loose_keys or parent in renamed:
            continue
        if parent in config.entities and not is_local(config, parent):  # `check_origins` says what to do
            continue
        if any(field_of(flow, column_of(path)) for flow in flows if (path := path_of(config, flow, field))):
            back = f'{field} = "{parent}" in `foreign_keys`'
            remedy = f"Keep {back}" if parent in config.entities else f"Keep {parent} and {back}, or remove both tables"
            raise ConfigError(
                f"{config.where('entities', entity.name, 'foreign_keys')}: {entity.name}.{field} holds local ids of "
                f"{parent}, and as a plain number it would name other rows. {remedy}. If the column is gone or is no "
                f"reference, write {field} = false there."
            )


def note(pipeline: Pipeline) -> list[tuple[str, str]]:
    """Call it after `check`, and before the file is published.  Returns (system, what a person should know)."""
    noting = _Noting(pipeline)
    for entity in dict.fromkeys([*pipeline.config.entities, *decisions.entities(pipeline.state)]):
        noting.note(entity)
    return list(noting.sentences())


def carry_places(pipeline: Pipeline) -> None:
    """Hand the changes of keys that are still due in a table to the flow that has the table now.

    They are stored for the link while a table is read, and otherwise for the flow that writes it.  Call it before the
    node begins to merge, and so to rename records.  It can be repeated after a kill.
    """
    store, in_use = pipeline.state, {route.places for route in pipeline.routes.values()}
    for entity in pipeline.config.entities:
        for link, holder in decisions.load(store, entity).holders.items():
            route = pipeline.routes.get(holder.reader or holder.writer)
            if route is None or not holder.places:
                continue
            if holder.places == route.places:
                _end_mirror(pipeline, route, holder.places)
                continue
            is_orphaned = holder.places not in in_use  # another flow may still write the same table
            with pipeline.lock:
                if is_orphaned and (route.flow.inbound or route.moves_rows):
                    copy_places(store, holder.places, route.places)
                    _end_mirror(pipeline, route, holder.places)
                stored = decisions.load(store, entity)
                stored.holders[link].places = route.places
                decisions.save(store, entity, stored)
                if is_orphaned:
                    drop_places(store, holder.places)


def _end_mirror(pipeline: Pipeline, route: Route, places: str) -> None:
    """A flow that has been a mirror under these `places` needs them again, unless it goes on as one from its cursor."""
    store, flow = pipeline.state, route.flow
    if not mirrored_since(store, places):
        return
    starts_again = state.CURSORS + flow.name in store.bucket and not cursors.load(store, flow.name, route.fingerprint)
    if starts_again or places != route.places or not may_be_mirror(pipeline.config, flow.system):
        own = (each for name, each in cursors.load_all(store).items() if places_name(flow.entity, "", name) == places)
        end_mirror(pipeline, route, places, next(own, None))


class _Noting:
    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._config, self._store = pipeline, pipeline.config, pipeline.state
        self._stored, self._cursors = decisions.Stored(pipeline.state), cursors.load_all(pipeline.state)
        self._streamed = {flow.system for flow in self._config.whole.flows if flow.inbound}
        self._has_local_ids = has_local_ids(self._config)
        self._completely_read = set(self._completely_read_tables())
        self._next_second = math.floor(self._store.clock.time()) + 1
        self._changes: dict[tuple[str, str], list[str]] = defaultdict(list)  # the entities, by sentence and system

    def note(self, entity: str) -> None:
        before = self._stored.of(entity)
        now = copy.deepcopy(before)
        flows = grouped(filter(holds_records, self._config.flows_about(entity)), lambda flow: flow.link)
        becomes_local = is_local(self._config, entity) and not before.has_local_ids
        now.has_column_types |= not before.holders
        for link in {**now.holders, **flows}:
            present = flows.get(link, [])
            holder = now.holders.get(link) or Holder(present[0].system)
            if holder.is_read and has_read_all_rows(self._store, holder):
                holder.resumed_at, holder.copy, holder.has_missed_changes = 0, None, False
            holder.was_read_completely |= (entity, link) in self._completely_read
            if holder.is_only_written:
                self._note_deliveries(entity, link, holder, present, becomes_local=becomes_local)
            last_places = _places_of(entity, link, holder)
            self._note_direction(holder, present)
            holder.places = holder.places or last_places or _places_of(entity, link, holder)
            self._note_ids(holder, present)
            now.holders[link] = holder
        if entity in self._config.entities:
            keyless.rename_records(self._pipeline, entity, before)
            self._note_references(self._config.entities[entity], now)
        decisions.save(self._store, entity, now)

    def _completely_read_tables(self) -> Iterator[tuple[str, str]]:
        """Yield (entity, link) for each flow that this file changes or removes after a complete backfill."""
        for flow in self._store.rows.get(state.CONFIG, {}).get("flows", ()):
            route, fingerprint = self._pipeline.routes.get(flow["name"]), flow.get("fingerprint")
            is_unchanged = route is not None and route.fingerprint == fingerprint
            if fingerprint and not is_unchanged and is_read(self._store, flow["name"], fingerprint):
                yield flow["entity"], flow["link"]

    def _note_deliveries(
        self, entity: str, link: str, holder: Holder, flows: list[Flow], *, becomes_local: bool
    ) -> None:
        """How far a copy has come, unless its cursor goes on saying so."""
        cursor, routes = self._cursors.get(holder.writer), self._pipeline.routes
        route = routes.get(holder.writer)
        if cursor is not None and route is not None and cursor.fingerprint == route.fingerprint and not becomes_local:
            return
        if cursor is not None and holder.copy is not None:
            holder.copy.delivered_until = cursors.delivered_until(self._store, cursor)
        if flows and (becomes_local or any(flow.inbound for flow in flows)):
            claims = Claims(self._store, flows[0]).items()
            own = (key for key, claim in claims if claim.status in ("held", "spared") and not claim.is_own)
            decisions.note_own_rows(self._store, entity, link, own)

    def _note_direction(self, holder: Holder, flows: list[Flow]) -> None:
        reader = next((flow for flow in flows if flow.inbound), None)
        writer = next((flow for flow in flows if flow.outbound), None)
        is_table = bool(flows) and holds_rows(self._config, flows[0])
        if is_table:
            self._note_turn(holder, reader, writer)
        if reader is None:
            holder.was_ever_read |= holder.is_read
            holder.has_missed_changes |= holder.system in self._streamed
            holder.resumed_at = 0
        elif not holder.is_read:
            is_known = is_table and (holder.was_ever_read or holder.copy is not None)
            holder.has_old_log = is_table and holder.copy is not None and self._may_have_been_logged(holder)
            holder.is_in_old_log = holder.has_old_log
            if holder.has_old_log:
                self._await_next_second()
            holder.resumed_at, holder.is_prepared = self._store.clock.time() if is_known else 0, False
        if writer is not None and reader is None:
            holder.copy = Copy(holder.copy.delivered_until if holder.copy else 0, writer.deletes)
        holder.reader, holder.writer = reader.name if reader else "", writer.name if writer else ""

    def _may_have_been_logged(self, holder: Holder) -> bool:
        """MySQL's log has every table, so a stream that the hub has followed for other tables is enough."""
        return holder.was_ever_read or self._store.rows.get(f"{state.POSITIONS}{holder.system}/stream") is not None

    def _await_next_second(self) -> None:
        """Only its time tells a write to a one-way copy from a later edit there, and MySQL's log has whole seconds."""
        if self._next_second:  # one wait serves all tables
            self._store.clock.sleep(max(0.0, self._next_second - self._store.clock.time()))
            self._next_second = 0

    def _note_turn(self, holder: Holder, reader: Flow | None, writer: Flow | None) -> None:
        if reader is not None and writer is None and holder.writer and holder.is_read:
            self._changes[UNWRITTEN, holder.system].append(reader.entity)
        elif reader is not None and writer is not None and holder.copy is not None and not holder.is_read:
            self._changes[COPIED, holder.system].append(reader.entity)
        elif reader is None and writer is not None and not holder.is_only_written:
            if holder.is_read and holder.writer:
                self._changes[UNREAD, holder.system].append(writer.entity)
            claims = Claims(self._store, writer)
            if (survey := claims.survey()) is not None and survey.is_done:  # it may have rows that the hub has not seen
                claims.store_survey(Survey(True, survey.cause, UNSURVEYED, survey.time, bool(writer.restriction)))

    def _note_ids(self, holder: Holder, flows: list[Flow]) -> None:
        if flows:
            ids = self._config.entities[flows[0].entity].ids
            holder.had_shared_keys |= ids != "local"
            holder.had_ranges |= "ranges" in (ids, self._config.systems[holder.system].ids)

    def _note_references(self, entity: Entity, now: Decisions) -> None:
        """Those that the hub has added to the file come and go with the migrations."""
        config, flows = self._config, self._config.flows_about(entity.name)
        firsts = {name: first for flow in flows if not flow.map for first, name in flow.renamed.items()}
        written = config.whole.without_additions.entities.get(entity.name, Entity())
        now.has_local_ids = entity.ids == "local"
        local = ((field, parent) for field, parent in written.foreign_keys.items() if is_local(config, parent))
        now.references = {name if name in entity.foreign_keys else firsts.get(name, name): to for name, to in local}
        now.declared = list(entity.foreign_keys) if self._has_local_ids else None
        if flows:
            first = flows[0].as_first_named()
            now.key_references = decisions.key_references(first.key, first.map)

    def sentences(self) -> Iterator[tuple[str, str]]:
        for (sentence, system), names in self._changes.items():
            more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
            yield system, sentence.format(system=system, tables=", ".join(names[:NAMES_MAX]) + more)


def _places_of(entity: str, link: str, holder: Holder) -> str:
    """Return the `Route.places` of the holder's flows, or an empty string if it has none."""
    return places_name(entity, link if holder.is_read else "", holder.writer) if holder.reader or holder.writer else ""
