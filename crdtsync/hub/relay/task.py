"""The relay's task.  It notes for which sites each change of the hub is due, and serves those sites in turn."""

from __future__ import annotations

import itertools
import logging
import math
from collections.abc import Iterable, Iterator, Set
from contextlib import ExitStack, closing

from crdtsync.hub.config.renames import NAMINGS
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.relay import families, grants, views
from crdtsync.hub.relay.audiences import Audiences
from crdtsync.hub.relay.copy import Row
from crdtsync.hub.relay.links import EntityLinks
from crdtsync.hub.relay.records import Logged
from crdtsync.hub.relay.rows import UNREADABLE, Owners
from crdtsync.hub.relay.site import Agenda, ServedSite, empty, record_name
from crdtsync.hub.rules.migrations.models import MODELS
from crdtsync.hub.rules.subsets.graph import Name, Sites
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs.boundaries import OPEN, PULSES
from crdtsync.hub.store.logs.cursors import Cursor, PageMissing, UnreadPage
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps, Wait

log = logging.getLogger("crdtsync.hub")

ROWS_AT_ONCE = 2000  # after about so many, the lock is free for others
LINGER = 0.005  # s for which changes gather after a step
LOOK_SECONDS = 1.0  # between two looks at the sites that are still members, and at columns that are being filled
SWEEP_SECONDS = 60.0  # at most, between two sweeps of a site's change log
RETRY_SECONDS = 60.0  # after which a site with unreadable rows is served again
FAILURE = (
    "The office exchanges nothing with {site}, since it cannot read that site's rows ({error}). See that both run the "
    "same release. If that does not help, remove the site."
)


def relay(pipeline: Pipeline, worker: Worker) -> Steps[None]:
    """Serve the sites.  It goes on during a reload, which every new site causes, and when the hub is being removed."""
    with closing(_Relay(pipeline)) as running:
        yield from running.run(worker)


def pass_last_heartbeat_on(hub: State) -> None:
    """Tell the sites that this node's hub has stopped.  Its relay has ended by then."""
    row = Row(False, state.HEARTBEATS + hub.writer)
    for copy in (sites.copy_of(hub, name) for name, site in sites.load_all(hub).items() if site.state == "joined"):
        if row.read(copy) is not None and (packed := row.read(hub)) is not None:
            copy.rows.put_packed({row.key: views.heartbeat(packed, None)})


class _Relay:
    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._hub, self._agenda, self._stack = pipeline, pipeline.state, Agenda(), ExitStack()
        hub, self._news = self._hub, self._agenda.news
        self._changes = self._stack.enter_context(closing(Changes(hub, state.ROOT, self._news)))
        self._log_changes = self._stack.enter_context(closing(Changes(hub, "", self._news, hub.log_name)))
        self._audiences = Audiences(hub)
        self._config: HubConfig | None = None  # for which the sites are set up
        self._sites: dict[str, ServedSite] = {}  # by system
        self._members: dict[str, None] = {}  # the sites that are still members, and so are not served
        self._cursors: dict[str, Cursor] = {}  # by entity
        self._places = itertools.count(1)
        self._unhurried: dict[str, dict[Row, None]] = {}  # by system, the rows that go with its next ones
        self._beats: dict[str, views.Value | None] = {}  # by node, the last heartbeat that was news for the sites
        self._look_at, self._sweep_at, self._retry_at = 0.0, 0.0, math.inf

    def close(self) -> None:
        for site in self._sites.values():
            site.copy.close()
        self._stack.close()

    def run(self, worker: Worker) -> Steps[None]:
        pipeline, clock = self._pipeline, self._pipeline.clock
        while not worker.stopping:
            self._news.clear()
            if clock.monotonic() >= self._look_at:
                self._look()
            if self._config is not pipeline.config:
                yield from self._set_up()
            with pipeline.lock, self._hub.node.hold_replication():
                has_more = self._config is not pipeline.config or self._take_step(worker)
            if clock.monotonic() >= self._sweep_at:
                self._sweep()
            worker.succeeded()
            yield 0 if has_more else LINGER
            if not (has_more or self._news.is_set):
                is_looking = self._members or self._audiences.awaits_filling or not self._may_give(worker)
                yield Wait(self._news, LOOK_SECONDS if is_looking else self._sweep_at - clock.monotonic())

    # -- the sites

    def _look(self) -> None:
        node = self._hub.node
        self._look_at = self._hub.clock.monotonic() + LOOK_SECONDS
        leased = node.status(count_lag=False)["edges"]["nodes"] if self._members else {}
        for name in self._members.keys() & leased.keys():
            log.info("The site %s has handed its writes over, and is no longer a member.", name)
            node.evict(name, force=True)
        has_fewer_members = self._members and self._members.keys() - sites.members_among(self._hub, self._members)
        if has_fewer_members or self._look_at > self._retry_at:
            self._config, self._retry_at = None, math.inf
        with self._pipeline.lock:
            if self._config is self._pipeline.config and self._audiences.may_be_filled():
                self._take_tables()

    def _set_up(self) -> Steps[None]:
        """Serve the sites of the pipeline's file."""
        hub = self._hub
        with self._pipeline.lock:
            config, new = self._pipeline.config, self._take_file()
        for site in new:
            for _ in site.inherit_rows():
                yield 0
            site.note_rows_of_copy()
        concerned = {site.system for site in new}
        if self._config is None or self._config.flows != [e for e in config.flows if e.system not in concerned]:
            concerned = set(self._sites)  # more has changed than that sites have joined
        for start in families.starts(only_shared=not new):
            for keys in chunks(start.rows_in(hub).bucket.keys(start.key), ROWS_AT_ONCE):
                self._note_rows((Row(start.is_log, key) for key in keys), concerned)
                yield 0
        self._config = config
        if not hub.rows.get(sites.RELAYING):
            hub.rows.put(sites.RELAYING, True)

    def _take_file(self) -> list[ServedSite]:
        """Return the sites that have not been served so far."""
        hub, config, registry = self._hub, self._pipeline.config, sites.load_all(self._hub)
        joined = {name: each for name, each in registry.items() if config.sites and each.system in config.sites.names}
        self._members = dict.fromkeys(sites.members_among(hub, joined))
        served = {each.system: each for name, each in joined.items() if name not in self._members}
        for system in self._sites.keys() - served.keys():
            self._sites.pop(system).copy.close()
        for name in registry.keys() - joined.keys():
            if registry[name].state == "removed" and sites.copy_of(hub, name).rows.get(sites.FILE) is not None:
                empty(hub, name, everything=False)
                grants.revoke_all(hub, registry[name].system)
        unserved = (site for system, site in served.items() if system not in self._sites)
        new = [ServedSite(hub, site, self._audiences, self._agenda) for site in unserved]
        self._sites |= {site.system: site for site in new}
        self._configure(config, registry)
        return new

    def _configure(self, config: HubConfig, registry: dict[str, sites.Site]) -> None:
        pipeline = self._pipeline
        self._owners, layouts = Owners(self._hub, config, pipeline.routes, registry), {}
        of_sites = {each.system for each in registry.values()}
        # A site that has missed a migration still runs the entities that this has replaced.
        former = {entity: self._hub.links(entity) for entity, _ in self._hub.rows.items(state.LINKS)}
        for entity, links in (former | pipeline.layouts.links).items():
            by_system = grouped(links.items(), lambda each: each[1].system)
            of_office = [prefix for prefix, link in links.items() if link.system in self._owners.office]
            layouts[entity] = EntityLinks(of_office, {e: dict(by_system[e]) for e in by_system.keys() & of_sites})
        for site in self._sites.values():
            site.links.layouts, site.exchange.owners = layouts, self._owners
        self._shown_links = {prefix for each in layouts.values() for prefix in each.of_office}
        self._take_tables()
        for entity in config.entities.keys() - self._cursors.keys():
            self._cursors[entity] = Cursor.at_end(pipeline.change_log, entity, 0)

    def _take_tables(self) -> None:
        self._audiences.configure(self._pipeline.config, list(self._sites))
        self._agenda.sites |= dict.fromkeys(self._sites)

    def _may_give(self, worker: Worker) -> bool:
        """An office that was restored must find that out before a site gets its old records."""
        witnesses = worker.context.witnesses
        return not (
            witnesses.are_awaited("", is_patient=False) and witnesses.unheard(self._pipeline.layouts.standing.systems)
        )

    def _take_step(self, worker: Worker) -> bool:
        """Return whether more can be done at once."""
        self._note_changes()
        if (moves := self._audiences.read_on()) is not None:
            self._note_records(moves, {})
        self._note_records(self._agenda.moves, {})
        self._agenda.moves = {}
        may_give, is_span_open = self._may_give(worker), next(self._hub.bucket.keys(OPEN), None) is not None
        room, turns = ROWS_AT_ONCE, self._agenda.sites
        for system in list(turns):
            del turns[system]
            if (site := self._sites.get(system)) is None:
                continue
            if site.can_work(may_give=may_give, is_span_open=is_span_open):
                room -= self._exchange(site, may_give=may_give, is_span_open=is_span_open) + 1
            if site.has_work:
                turns[system] = None
            if room <= 0:
                return True
        return moves is not None or bool(self._agenda.moves)

    def _exchange(self, site: ServedSite, *, may_give: bool, is_span_open: bool) -> int:
        """Return the number of rows.  A site whose rows cannot be read must not hold up the others."""
        try:
            count = site.take()
            if site.has_work:
                site.due_rows |= self._unhurried.pop(site.system, {})
            count += site.give(is_span_open=is_span_open) if may_give else 0
        except UNREADABLE as error:
            log.debug("The exchange with %s has failed.", site.site.name, exc_info=True)
            site.refusals.add(FAILURE, FAILURE.format(site=site.site.name, error=type(error).__name__))
            self._sites.pop(site.system).copy.close()
            self._retry_at = self._hub.clock.monotonic() + RETRY_SECONDS
            return 0
        site.refusals.remove(FAILURE)
        return count

    def _sweep(self) -> None:
        """Apply the retention of the change log to the sites' logs, review their refusals, and move consumers on."""
        keep, clock = self._pipeline.config.hub.retention, self._hub.clock
        self._sweep_at = clock.monotonic() + max(min(keep.changes / 10, SWEEP_SECONDS), LOOK_SECONDS)
        self._review()
        for site in self._sites.values():
            site.records.sweep(clock.time() - keep.changes, keep.changes_bytes_max)
            site.note_writes()  # its consumers remember each write that they ignore until they are read

    def _review(self) -> None:
        with self._pipeline.lock:
            if self._config is not self._pipeline.config:
                return
            self._note_changes()
            barred, in_the_way = self._audiences.barred_pairs(), dict[str, list[Name]]()
            for site in self._sites.values():
                for system, row in site.links.references_in_the_way():
                    in_the_way.setdefault(system, []).append(row)
            for system, site in self._sites.items():
                if self._audiences.readiness(system) == "ready":
                    site.review(barred.get(system, []), in_the_way.get(system, []))

    # -- the hub's changes

    def _note_changes(self) -> None:
        keys = self._changes.take()
        if any(key.startswith((MODELS.removeprefix(state.ROOT), NAMINGS.removeprefix(state.ROOT))) for key in keys):
            self._take_tables()
        rows, records = [Row(True, key) for key in self._log_changes.take()], dict[Name, bool]()
        for key in (state.ROOT + each for each in keys):
            if key.startswith(state.ENTITIES):
                entity, prefix, record = record_name(key)
                if (is_record := prefix == state.merged_prefix(entity)) or prefix in self._shown_links:
                    records[entity, record] = is_record or records.get((entity, record), False)
            elif key.startswith((OPEN, PULSES)):
                for site in self._sites.values():
                    site.pulse()
            elif key.startswith(state.HEARTBEATS):
                rows += [Row(False, key)] if self._is_news(key) else []
            elif not self._postpone(Row(False, key)):
                rows.append(Row(False, key))
        for entity, names in grouped(records, lambda name: name[0]).items():
            concerned = self._audiences.update(entity, [key for _, key in names])
            changed = [name[1] for name in names if records[name]]
            for key, published in zip(changed, load_published(self._hub, entity, changed), strict=True):
                if published.erased:  # a site keeps its link to a record that was deleted long ago
                    concerned[entity, key] = set(self._sites)
            self._note_records(concerned, self._logged(entity))
        self._note_rows(rows, self._sites.keys())

    def _postpone(self, row: Row) -> bool:
        """Keep a row that is in no hurry for the next exchange with each site.  Returns False for any other."""
        family, rest = families.family_of(row)
        if family is None or family.prefix not in families.UNHURRIED:
            return False
        if (owner := self._sites.get(self._owners.of(row, family, rest, None))) is not None:
            owner.note_row(row)
        for system in self._readers(row, self._sites.keys()):
            self._unhurried.setdefault(system, {})[row] = None
        return True

    def _is_news(self, key: str) -> bool:
        beat = self._hub.rows.get(key)
        if beat is not None and beat.get("is_spoke"):
            return False
        if beat is not None and (before := self._beats.get(key)) and not views.has_news(beat, before):
            return False
        self._beats[key] = beat
        return True

    def _logged(self, entity: str) -> dict[Name, Logged]:
        """Return the entity's new entries in the change log.  A site's entry is made up for a record that has none."""
        logged: dict[Name, Logged] = {}
        change_log = self._pipeline.change_log
        try:
            for unread in self._pages(entity):
                for change in () if unread.page.is_backfill else unread.page.changes():
                    logged.setdefault((entity, change.key), []).append((next(self._places), change))
                self._cursors[entity].advance(unread)
        except PageMissing:
            self._cursors[entity] = Cursor.at_end(change_log, entity, 0)
        return logged

    def _pages(self, entity: str) -> Iterator[UnreadPage]:
        change_log = self._pipeline.change_log
        return self._cursors[entity].pages(change_log, change_log.ends(entity)) if entity in self._cursors else iter(())

    def _note_records(self, concerned: dict[Name, Sites], logged: dict[Name, Logged]) -> None:
        for name, systems in concerned.items():
            for system in systems.union(self._agenda.followers.get(name, ())):
                if system in self._sites:
                    self._sites[system].note(name, logged.get(name, []))

    def _holders(self, name: Name) -> Sites:
        return self._audiences.sites_of(*name).union(self._agenda.followers.get(name, ()))

    def _readers(self, row: Row, among: Set[str]) -> list[str]:
        readers = self._owners.readers(row, self._holders)
        return [system for system in sorted(among if readers is None else readers & among) if system in self._sites]

    def _note_rows(self, rows: Iterable[Row], among: Set[str]) -> None:
        for row in rows:
            for system in self._readers(row, among):
                self._sites[system].note_row(row)
