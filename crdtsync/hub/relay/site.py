"""Keeps track of what is due between the office and one site, and makes one exchange at a time."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.stored import load_link
from crdtsync.hub.relay import families
from crdtsync.hub.relay.audiences import Audiences
from crdtsync.hub.relay.copy import Row, SiteCopy, write
from crdtsync.hub.relay.grants import GRANTS
from crdtsync.hub.relay.links import LinkName, Links
from crdtsync.hub.relay.records import Logged, Records
from crdtsync.hub.relay.refusals import Refusals
from crdtsync.hub.relay.rows import Exchange, owner_key
from crdtsync.hub.rules.ids.recorded import record_keys
from crdtsync.hub.rules.subsets.graph import Name, Sites
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs import merge_requests, undo_log
from crdtsync.hub.store.logs.boundaries import OPEN, OPEN_UNMERGED, OpenSpan, Stamp
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Signal

SERVED = sites.ROOT + "served/"  # + name: the system whose rows the site's buckets have
RECORDS_AT_ONCE, LINKS_AT_ONCE = 2000, 5000
# A new site starts its hub with the file, and a site takes an undo's outcome to mean that it has the undo's records.
# The same holds for the answer to its request, and the records that have its edits.
AFTER_RECORDS = (sites.FILE, undo_log.OUTCOMES, merge_requests.REQUESTS)
# A site that was a member has these positions in the hub's own change log, which says nothing about the site's.
OF_CHANGE_LOG = (state.CURSORS, state.LOG_PLACES, state.CHANGES, state.SEGMENTS, state.ENTITIES)
CONSUMER = "relay"
HELD_BACK = "The changes of {site} wait at the office, since its condition does not fit the tables. {obstacle}"


def record_name(key: str) -> LinkName:
    """Return the entity of a row below `state.ENTITIES`, the prefix of the row, and the key of its record."""
    entity, _, rest = key.removeprefix(state.ENTITIES).partition("/")
    record = rest.split("/", 1 if rest.startswith("m/") else 2)[-1]
    return entity, key.removesuffix(record), record


class Agenda:
    """What the sites share, so that a step need not look at those that have nothing to do."""

    def __init__(self) -> None:
        self.news = Signal()
        self.sites: dict[str, None] = {}  # that may have work, in the order of their turns
        self.followers: dict[Name, Sites] = {}  # the sites that need the changes of a record outside their subsets
        self.moves: dict[Name, Sites] = {}  # that an exchange has caused, which may concern other sites

    def follow(self, name: Name, system: str, *, is_followed: bool) -> None:
        if is_followed:
            self.followers.setdefault(name, set()).add(system)
        elif name in self.followers:
            self.followers[name].discard(system)
            if not self.followers[name]:
                del self.followers[name]


class ServedSite:
    """Use it under the pipeline's atomic lock."""

    def __init__(self, hub: State, site: Site, audiences: Audiences, agenda: Agenda) -> None:
        self._hub, self.site, self.system, self._audiences, self._agenda = hub, site, site.system, audiences, agenda
        self._is_new = hub.rows.get(SERVED + site.name) != site.system
        self._was_member = self._is_new and site.name in hub.node.members()
        if self._is_new:
            empty(hub, site.name, everything=True)
        self.refusals = refusals = Refusals(hub, site.system)
        self.note_writes()
        self.copy = SiteCopy(hub, site.name, self.note_writes)
        self.links = Links(hub, site.system, self.copy, refusals, audiences)
        audiences.buckets[site.system] = self.copy.store
        self.records = Records(hub, site.system, self.copy, self.links, audiences)
        self.exchange = Exchange(hub, site.system, self.copy, self.links, self.records, refusals)
        self.due_rows: dict[Row, None] = {}
        self.due_records: dict[Name, Logged] = {}
        links = self.copy.keys(False, state.ENTITIES) if refusals else ()
        self._written_links = dict.fromkeys(row for row in links if refusals.has(row.key))
        self._written_rows: dict[Row, None] = {}
        self._compared = 0  # the edition of its audience for which its records were last compared
        self._is_comparing = False
        self._span: OpenSpan | None = None  # that is open in its bucket

    # -- what is due

    def note_writes(self) -> None:
        """Any thread may call it."""
        self._has_written = True
        self._agenda.sites[self.system] = None
        self._agenda.news.set()

    @property
    def _must_compare(self) -> bool:
        return self._compared != self._audiences.edition(self.system)

    @property
    def has_work(self) -> bool:
        """Whether anything is left, even if it has to wait."""
        is_due = self.due_rows or self.due_records or self._span or self._must_compare
        return bool(is_due or self._has_written or self._written_links)

    def can_work(self, *, may_give: bool, is_span_open: bool) -> bool:
        readiness = self._audiences.readiness(self.system)
        if self._has_written or (self._written_links and readiness == "ready"):
            return True
        if not may_give or readiness == "waiting":
            return False
        has_records = readiness == "ready" and (self.due_records or self._must_compare)
        has_rows = self.due_rows.keys() - self._written_rows.keys()
        return bool(has_rows or has_records or (self._span and not is_span_open))

    def note(self, name: Name, logged: Logged) -> None:
        self.due_records.setdefault(name, []).extend(logged)
        self._agenda.sites[self.system] = None

    def note_row(self, row: Row) -> None:
        self.due_rows[row] = self._agenda.sites[self.system] = None

    def note_rows_of_copy(self) -> None:
        """The rows that the hub no longer has are found only in the site's bucket."""
        for start in families.starts(only_shared=False):
            self.due_rows |= dict.fromkeys(self.copy.keys(*start))

    # -- from the site

    def take(self) -> int:
        """Copy what the site has written.  Returns the number of rows."""
        if self._has_written:
            self._has_written = False
            self._sort(list(self.copy.changes()))
        if self._written_links and self._audiences.readiness(self.system) != "ready":
            if obstacle := self._audiences.obstacles.get(self.system):
                self.refusals.add(HELD_BACK, HELD_BACK.format(site=self.site.name, obstacle=obstacle))
            return 0  # only a complete graph shows what the links would fetch
        self.refusals.remove(HELD_BACK)
        links = list(islice(self._written_links, LINKS_AT_ONCE))
        unfinished = Row(False, OPEN_UNMERGED + self.system)
        if len(links) < len(self._written_links):  # the office must not merge a part of a transaction
            write(self._hub, {unfinished: codec.pack([self._hub.clock.time(), None])})
            self._written_rows[unfinished] = None
        self._take_links([record_name(row.key) for row in links])
        for row in links:
            del self._written_links[row]
        if self._written_links:
            return len(links)
        rows, self._written_rows = self._written_rows, {}  # last, since the position in the site's log is among them
        self.due_rows |= dict.fromkeys(self.exchange.take(rows))
        self.copy.commit()
        return len(links) + len(rows)

    def review(self, barred: list[tuple[Name, Name]], in_the_way: list[Name]) -> None:
        """Look again at what rests on other sites' rows, whose changes it does not get."""
        self._written_links |= dict.fromkeys(Row(False, prefix + key) for _, prefix, key in self.links.refused)
        self.links.report_references(barred, in_the_way)
        self.links.prune_dangling()

    def _take_links(self, names: list[LinkName]) -> None:
        for entity, _, key in self.links.take(names):
            self.note((entity, key), [])

    def _sort(self, changes: list[tuple[Row, bool]]) -> None:
        forged = []
        for row, is_by_site in changes:
            if row.key.startswith(state.ENTITIES) and not row.is_log:
                entity, prefix, key = record_name(row.key)
                if is_by_site and prefix in self.links.own(entity):
                    self._written_links[row] = None
                elif is_by_site:
                    forged.append(row)
                self.note((entity, key), [])
            elif prefix := next(filter(row.key.startswith, (sites.LEAVING, sites.RELEASED, GRANTS)), ""):
                entity, _, key = row.key.removeprefix(prefix).partition("/")
                self.note((entity, key), [])
            elif is_by_site:
                self._written_rows[row] = None
            else:  # a restored office gets its own lost writes back from the site
                self.due_rows[row] = None
        # RULE: a record in the site's bucket proves that the site may change it, so it has to be one from the office.
        # After a restore, the office does not recognise its own writes either.  It gives those records again.
        self.copy.write(dict.fromkeys(forged))

    # -- to the site

    def give(self, *, is_span_open: bool) -> int:
        """Write some of what is due to the site's buckets.  Returns the number of rows.  Call `take` just before."""
        readiness = self._audiences.readiness(self.system)
        if readiness == "waiting" or (self._written_links and readiness == "ready"):
            return 0
        if readiness == "ready" and self._must_compare:
            self._begin_comparison()
        last = {row: self.due_rows.pop(row) for row in list(self.due_rows) if row.key.startswith(AFTER_RECORDS)}
        for name in self.records.end_recovery():
            self.note(name, [])
        count = self._give_rows()
        count += self._give_records(is_span_open=is_span_open) if readiness == "ready" else 0
        count += self._give_rows()  # which go with the records
        if readiness == "ready" and self.due_records:
            self.due_rows |= last
            return count
        if self._is_comparing:
            self._end_comparison()
        if self._span and not is_span_open:
            self._keep_span(None)
        self.copy.write(self.exchange.changes(last))
        return count

    def _give_rows(self) -> int:
        rows, self.due_rows = self.due_rows, {row: None for row in self.due_rows if row in self._written_rows}
        rows = {row: None for row in rows if row not in self.due_rows}  # the site's own write has to be taken first
        self.copy.write(self.exchange.changes(rows))
        for name in self.records.needed:
            self.note(name, [])
        return len(rows)

    def _give_records(self, *, is_span_open: bool) -> int:
        self._take_links(self.links.waiting_for(self.due_records))
        for name, systems in self.records.lift_bars(islice(self.due_records, RECORDS_AT_ONCE)):
            self.note(name, [])
            self._agenda.moves.setdefault(name, set()).update(systems)
        due = {name: self.due_records.pop(name) for name in list(islice(self.due_records, RECORDS_AT_ONCE))}
        now = self._hub.clock.time()
        stamp = Stamp(self._span.began if self._span else now, now)
        if due and (is_span_open or self.due_records):
            self._keep_span(OpenSpan(stamp.began, now))
        for entity, names in grouped(due, lambda name: name[0]).items():
            outcome = self.records.give(entity, {name[1]: due[name] for name in names}, stamp)
            self.due_rows |= dict.fromkeys(outcome.companions)
            for key, is_followed in outcome.followed.items():
                self._agenda.follow((entity, key), self.system, is_followed=is_followed)
        return len(due)

    def _keep_span(self, span: OpenSpan | None) -> None:
        """All of the site's flows wait for a span of the system whose tables they have."""
        self._span = span
        self.copy.write({Row(False, OPEN + self.site.source): span and codec.pack(list(span))})

    def pulse(self) -> None:
        """Show that the office's open span is getting on."""
        if self._span is not None:
            self._keep_span(self._span._replace(version=self._hub.clock.time()))

    # -- comparisons

    def _begin_comparison(self) -> None:
        stored, rules = self._audiences.stored_rules(self.system), self._audiences.rules(self.system)
        self._compared, self._is_comparing = self._audiences.edition(self.system), True
        self.records.by_edit = {each.condition for each in stored.values()} == {e.condition for e in rules.values()}
        if self._span is None and (row := self.copy.store.rows.get(OPEN + self.site.source)) is not None:
            self._span = OpenSpan(self._hub.clock.time(), row)
        if self.copy.store.rows.get(sites.FILE) is None:
            self._inherit_records()
        for name in self._audiences.members(self.system):
            self.note(name, [])
        for row in self.copy.keys(False, state.ENTITIES):
            entity, _, key = record_name(row.key)
            self.note((entity, key), [])
        for entity in self._audiences.entities(self.system):  # an erasure may have assumed a row at the site
            for prefix in self.links.own(entity):
                for link in self._hub.bucket.keys(prefix):
                    self.note((entity, link.removeprefix(prefix)), [])

    def _end_comparison(self) -> None:
        self._audiences.store_rules(self.system)
        if self._is_new:
            self._hub.rows.put(SERVED + self.site.name, self.system)
        self._is_new = self._is_comparing = False
        self.records.by_edit = True

    def _inherit_records(self) -> None:
        """A site that returns may have rows that have left its subset or were deleted, and has to learn that."""
        hub, rules = self._hub, self._audiences.rules(self.system)
        has_run = hub.rows.get(state.IDENTITIES + self.system) is not None
        for entity in (name for name in self._audiences.entities(self.system) if name in rules and has_run):
            if self._was_member:
                self.records.needed.update((entity, key) for key in Members(hub, self.system).keys(entity))
            links = self.links.own(entity) if rules[entity].is_divided else {}
            for keys in record_keys(hub, state.merged_prefix(entity)) if links else ():
                held = (
                    key for key in keys for each in links.values() if load_link(hub, entity, key, each.name).may_exist
                )
                self.records.needed.update((entity, key) for key in held)

    def inherit_rows(self) -> Iterator[None]:
        """Give a site that was a member the rows that it has written then.  It yields after each bounded step."""
        hub = self._hub
        for is_log, bucket in ((False, hub.name), (True, hub.log_name)) if self._was_member else ():
            hub.node.delete_consumer(CONSUMER, bucket=bucket)
            with hub.node.consumer(CONSUMER, "" if is_log else state.ROOT, bucket=bucket, values=False) as consumer:
                while (batch := consumer.next(timeout=0)) is not None and batch.snapshot:
                    keys = hub.names.whole_names(each.key for each in batch if each.node == self.site.name)
                    self._inherit([Row(is_log, key) for key in keys if not key.startswith(OF_CHANGE_LOG)])
                    yield
            hub.node.delete_consumer(CONSUMER, bucket=bucket)

    def _inherit(self, rows: list[Row]) -> None:
        kinds = {row: families.family_of(row)[0] for row in rows}
        owned = [row for row, family in kinds.items() if family is not None and family.owner == "first"]
        write(self._hub, {Row(False, owner_key(row)): codec.pack(self.system) for row in owned})
        self.copy.write({row: row.read(self._hub) for row in rows if kinds[row] is None or row in owned})


def empty(hub: State, name: str, *, everything: bool) -> None:
    """Delete a site's records, logs and file, or else `everything`.  It gets them again if it returns."""
    copy = sites.copy_of(hub, name)
    records = [state.ENTITIES, state.CHANGES, state.SEGMENTS, state.CURSORS, sites.LEAVING, state.HEADS, state.PIECES]
    for prefix in [""] if everything else [*records, GRANTS, sites.FILE]:
        copy.rows.delete_all(list(copy.bucket.keys(prefix)))
    copy.logs.delete_all(list(copy.logs.bucket.keys()))
