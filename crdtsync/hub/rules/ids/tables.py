"""The tables of one database that have local ids.  Each is set up before its first row is read or written."""

from __future__ import annotations

import logging
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import cached_property

from crdtsync.hub.config.ids import IdColumns, holds_rows, id_columns, interleaves
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connector import Connector, Event, Unavailable
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.catalogue import Column, one_look
from crdtsync.hub.recovery import reused_ids
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids import apis, first_pairs, freed_ids, origins, twins
from crdtsync.hub.rules.ids.checks import obstacle
from crdtsync.hub.rules.ids.doubts import Doubts, Undecided
from crdtsync.hub.rules.ids.equal_ids import EqualIds, gets_equal_ids
from crdtsync.hub.rules.ids.existing import (
    Database,
    Pairing,
    Result,
    Task,
    TemporaryPairs,
    ancestors_of,
    groups_of,
    possible_parents,
)
from crdtsync.hub.rules.ids.first_pairs import FirstPairs
from crdtsync.hub.rules.ids.former_copies import DeliveredIds
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.known_rows import KnownRows
from crdtsync.hub.rules.ids.original_ids import OriginalIds
from crdtsync.hub.rules.ids.origins import set_up_key
from crdtsync.hub.rules.ids.pairs import HAS_BLOCKS, KEPT, SET_UP, Pair, Pairs, PairTable, lost
from crdtsync.hub.rules.ids.reading import Reader
from crdtsync.hub.rules.ids.recorded import IdRequest, RecordedTable
from crdtsync.hub.rules.ids.types import Types
from crdtsync.hub.rules.ids.unused_ids import UnusedIds
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

# By system and entity, which is empty for a comparison of tables.  That takes long, and the pair table's own lock is
# held only at its end.
_setting_up: dict[tuple[str, str], threading.RLock] = defaultdict(threading.RLock)
_creating: dict[str, threading.Lock] = defaultdict(threading.Lock)  # by system


class Databases:
    """The connections of one comparison.  Each is opened on first use, and closed with the `stack`."""

    def __init__(
        self, stack: ExitStack, config: HubConfig, store: State, connect: Callable[[str, ExitStack], Tables]
    ) -> None:
        self._stack, self._config, self._store, self._connect = stack, config, store, connect
        self._tables: dict[str, Tables] = {}
        self._readers: dict[str, Database] = {}

    def tables(self, system: str) -> Tables:
        if system not in self._tables:
            self._tables[system] = self._connect(system, self._stack)
        return self._tables[system]

    def reader(self, tables: Tables) -> Database:
        if (name := tables.system) not in self._readers:
            reader = Database(self._config, self._store, name, tables.translate)
            self._readers[name] = self._stack.enter_context(closing(reader))
        return self._readers[name]


class Tables:
    def __init__(self, config: HubConfig, store: State, connector: Connector) -> None:
        assert isinstance(connector, NumbersRows)
        self._config, self._store, self._connector, self._system = config, store, connector, connector.system.name
        self.db = connector.numbering()
        self.pair_table = PairTable(self.db, self._system)
        self.types = Types(config, self._system, self.db)
        self.columns = id_columns(config, self._system)  # by resource
        self.local = {table.flow.entity: table for table in self.columns.values() if table.id}  # by entity
        self.generated: set[str] = set()  # the entities whose ids the database generates
        self.unused_ids: dict[str, UnusedIds] = defaultdict(UnusedIds)  # by entity
        self._id_columns: dict[str, Column] = {}  # by entity
        self._pairs: dict[str, Pairs | None] = {}  # by entity
        self._kept: dict[str, range] = {}  # by entity

    @property
    def system(self) -> str:
        return self._system

    def pairs(self, entity: str) -> Pairs | None:
        """None if the database has the hub's keys of the entity.  Call it first outside a transaction."""
        if entity in self.local and entity not in self._pairs:
            self._pairs[entity] = self._open(self.local[entity])
        return self._pairs.get(entity)

    def open_together(self, entities: Iterable[str]) -> None:
        """Do the work of `pairs` for many entities in few requests.  Call it outside a transaction.

        A table that fails, or has rows to be paired, is left to `pairs`, which tells the task that needs it.
        """
        if len(tables := [self.local[entity] for entity in entities if entity not in self._pairs]) > 1:
            with suppress(Unavailable):
                if new := self._open_ready(tables):
                    self._set_up({self._new_pairs(table): () for table in new})
                    self._open_ready(new)

    def _open_ready(self, tables: list[IdColumns]) -> list[IdColumns]:
        """Open those for which nothing has to be written.  Return those that lack only their mark."""
        new, resources = [], [table.flow.first_resource for table in tables]
        with one_look(self._connector.catalogue()), self.pair_table.remembering(resources):
            for table in tables:
                with suppress(Unavailable):
                    if self._is_ready(table):
                        self.pairs(table.flow.entity)
                        if table.is_written and (mark := self.pair_table.mark(table.flow.first_resource, KEPT)):
                            self.reserve(table.flow.entity, mark)
                    elif self._is_unused(table):
                        new.append(table)
            compared = [table for table in new if self._compares_rows(table)]
            found = self.db.queries([self._new_pairs(table).highest_row_sql for table in compared])
        with_rows = {table.flow.entity for table, rows in zip(compared, found, strict=True) if rows[0][0] is not None}
        return [table for table in new if table.flow.entity not in with_rows]

    def _is_ready(self, table: IdColumns) -> bool:
        if self._may_have_twins(table):
            return False
        needs_mark = self._was_set_up(table.flow) or self._needs_pairs(table)
        return not needs_mark or self._has_mark(table.flow.entity)

    def _is_unused(self, table: IdColumns) -> bool:
        has_history = self._was_set_up(table.flow) or self._is_shared(table.flow.entity)
        if has_history or apis.why_table_is_late(self._config, self._store, table.flow):
            return False
        return self._has_integer_key(table)

    def _is_shared(self, entity: str) -> bool:
        """Return whether the table has ids in common with the first system's, from the time of shared keys."""
        return self._system in self._origins(entity).shared and not self._spelling(entity).is_plain

    def logged_pairs(self, entity: str) -> Pairs | None:
        """Like `pairs`, for a log.  That can have the changes of a table that has been dropped since."""
        table = self.local.get(entity)
        if table is None or entity in self._pairs or self.db.has_table(table.flow.resource):
            return self.pairs(entity)
        pair_table = self.pair_table if self._has_mark(entity) else None
        return Pairs(self.db, pair_table, table.flow, table.id, self._spelling(entity))

    def _spelling(self, entity: str) -> Spelling:
        return Spelling(self._system, self._origins(entity).first == self._system)

    def _open(self, table: IdColumns) -> Pairs | None:
        flow = table.flow
        if not self._has_integer_key(table):
            return None
        pairs = self._new_pairs(table)
        was_set_up = self._was_set_up(table.flow)
        if not self._is_set_up(pairs):
            if not (was_set_up or self._needs_pairs(table)):
                return Pairs(self.db, None, flow, table.id, pairs.spelling)
            if was_set_up and self._has_rows(flow.entity):
                self._set_up_again(pairs)
            elif self._has_rows_to_pair(table):
                self._pair_existing_rows(flow.entity)
            elif (reason := apis.why_table_is_late(self._config, self._store, flow)) and self._has_rows(flow.entity):
                raise Unavailable(reason)
            else:
                is_shared = self._is_shared(flow.entity)
                with _setting_up[self._system, flow.entity], closing(TemporaryPairs(pairs)) as shared:
                    if is_shared and not (was_set_up or self._has_mark(flow.entity)):
                        for ids in self._shared_ids(table):
                            shared.add([Pair(id, 0, str(id)) for id in ids])
                    self._set_up({pairs: shared.pages()})
        if not was_set_up:
            self._withdraw_requests(flow.entity)
            freed_ids.mark_as_noted(self._store, flow)  # its pairs are new, so none is outdated
            self._store.rows.put(set_up_key(table.flow), True)
        first_pairs.withdraw(self._store, flow, (each.flow for each in self.local.values()))
        self._pair_twins(table, pairs)
        return pairs

    def _set_up_again(self, pairs: Pairs) -> None:
        """Give a table that has lost its mark its first pairs.  Raises Unavailable until a person allows that."""
        store, flow, first = self._store, pairs.flow, FirstPairs(self._store, pairs)
        error = lost(self._system, flow.resource)
        if not first.are_known:
            raise error
        with _setting_up[self._system, ""]:
            marked, conflict = self.pair_table.resources(), first_pairs.open_question(store, flow)
            if first_pairs.is_confirmed(store, flow):
                self._set_up({pairs: first.pages()})
            elif flow.first_resource not in marked:
                flows = [each.flow for each in self.local.values() if each.flow.first_resource not in marked]
                conflict = conflict or first_pairs.ask(store, [each for each in flows if self._was_set_up(each)])
                raise Undecided(f"{error} If the whole database was restored: crdtsync hub conflicts show {conflict}")

    def _was_set_up(self, flow: Flow) -> bool:
        return bool(self._store.rows.get(set_up_key(flow)))

    def _may_have_twins(self, table: IdColumns) -> bool:
        holder = decisions.holder_of(self._store, table.flow)
        return bool(holder.resumed_at and holder.copy is None and table.is_written)

    def _pair_twins(self, table: IdColumns, pairs: Pairs) -> None:
        """Once, when the table has returned to the file."""
        entity, holder = table.flow.entity, decisions.holder_of(self._store, table.flow)
        if not self._may_have_twins(table):
            return
        done = f"{set_up_key(table.flow)}/twins"
        with _setting_up[self._system, entity], ExitStack() as stack:
            if self._store.rows.get(done) == holder.resumed_at:
                return
            if twins.is_filled_by_trigger(self._connector, table.flow.resource):
                self._pairs[entity] = pairs  # so that reading its rows does not open it again
                stack.callback(self._pairs.pop, entity)
                databases = Databases(stack, self._config, self._store, self._neighbour)
                for other in (
                    *self._recorded(entity),
                    *map(databases.reader, self._before_in_return(entity, databases)),
                ):
                    readers = databases.reader(self), other
                    for page in twins.twin_rows(self._config, self._store, pairs, *readers):
                        with self._connector.transaction():
                            self.pair_table.lock()
                            pairs.add(page)
            self._withdraw_requests(entity)
            self._store.rows.put(done, holder.resumed_at)

    def _before_in_return(self, entity: str, databases: Databases) -> Iterator[Tables]:
        """The other databases that have kept a table in the file, or return with it and come first."""
        first, holders = self._origins(entity).first, decisions.load(self._store, entity).holders.values()
        returning = {holder.system for holder in holders if holder.resumed_at}
        for name in self._other_readers(entity):
            is_before = name not in returning or (name != first, name) < (self._system != first, self._system)
            if is_before and (name == first or databases.tables(name)._has_mark(entity)):
                yield databases.tables(name)

    def _shared_ids(self, table: IdColumns) -> Iterator[list[int]]:
        """Pages of the ids that a table had in common with the hub, while its entity had shared keys."""
        entity, pairs = table.flow.entity, self._new_pairs(table)
        copy = decisions.holder_of(self._store, table.flow).copy
        if copy is None:
            yield from origins.linked_ids(self._store, table, pairs.with_rows)
        elif self._has_table(entity):
            delivered = DeliveredIds(self._config, self._store, table.flow, table.id, copy)
            with closing(Database(self._config, self._store, self._system, lambda events, _: events)) as database:
                yield from delivered.pages((row for row, _ in page) for page in database.rows(entity, {}))
            yield from delivered.lacking(pairs.with_rows)

    def _origins(self, entity: str) -> origins.Origins:
        return origins.origins_of(self._config, self._store, entity)

    def _new_pairs(self, table: IdColumns) -> Pairs:
        return Pairs(self.db, self.pair_table, table.flow, table.id, self._spelling(table.flow.entity))

    def _needs_pairs(self, table: IdColumns) -> bool:
        """A table that is only read can do without."""
        entity = table.flow.entity
        if table.is_written or entity in extension_of(self._config).paired_entities(self._config):
            return True
        has_old_rows = self._system in self._origins(entity).shared or self._config.entities[entity].match
        return bool(has_old_rows) and not self._spelling(entity).is_plain

    def _has_table(self, entity: str) -> bool:
        """Unlike `Numbering.has_table`, it also answers for a file that does not exist yet."""
        return self._connector.catalogue().table(self.local[entity].flow.resource) is not None

    def _has_rows(self, entity: str) -> bool:
        return self._has_table(entity) and self._new_pairs(self.local[entity]).highest_row() is not None

    def _has_mark(self, entity: str) -> bool:
        return (
            self.pair_table.exists()
            and self.pair_table.mark(self.local[entity].flow.first_resource, SET_UP) is not None
        )

    def _has_integer_key(self, table: IdColumns) -> bool:
        """Raises Unavailable if the table needs one."""
        flow = table.flow
        definition = self._connector.catalogue().table(flow.resource)
        if definition is None:
            raise Unavailable(f"The database has no table {flow.resource!r}. Create it, or correct `resource`.")
        if reason := obstacle(self._config, table, definition):
            raise Unavailable(reason)
        (column,) = (column for column in definition.columns if column.name == table.id)
        self._id_columns[flow.entity] = column
        if column.generated:
            self.generated.add(flow.entity)
        return column.kind == "integer"

    def _is_set_up(self, pairs: Pairs) -> bool:
        sample = self.pair_table.mark(pairs.flow.first_resource, SET_UP) if self.pair_table.exists() else None
        sample = sample and sample.removesuffix(HAS_BLOCKS)
        if sample not in (None, pairs.spelling.key(1)):
            raise Unavailable(
                f"{self.pair_table.name} was filled by a hub in which the row 1 of {pairs.flow.resource} had the key "
                f"{sample}, and here it has {pairs.spelling.key(1)}. Start with an empty data directory, and with "
                "the systems' names and the first inbound flow that that hub had."
            )
        return sample is not None

    def _set_up(self, found: Mapping[Pairs, Iterable[list[Pair]]]) -> None:
        """Store the first pairs of some tables, all or none."""
        with _creating[self._system]:
            self.pair_table.create()
        with self._connector.transaction():
            self.pair_table.lock()
            with self.pair_table.remembering([pairs.flow.first_resource for pairs in found]):
                new = [pairs for pairs in found if not self._is_set_up(pairs)]
            self.pair_table.set_marks(SET_UP, {pairs.flow.first_resource: pairs.spelling.key(1) for pairs in new})
            for pairs in new:
                is_first = not self._was_set_up(pairs.flow)
                for page in FirstPairs(self._store, pairs).saving(found[pairs]) if is_first else found[pairs]:
                    pairs.add(page)

    # -- existing rows

    def _has_rows_to_pair(self, table: IdColumns) -> bool:
        entity = table.flow.entity
        return self._compares_rows(table) and self._has_rows(entity) and not self._has_mark(entity)

    def _compares_rows(self, table: IdColumns) -> bool:
        """Return whether any rows that the table has before it is set up are compared with those of other systems."""
        entity = table.flow.entity
        if self._spelling(entity).is_plain or self._system in self._origins(entity).shared:
            return False
        if self._was_set_up(table.flow) or not (self._config.entities[entity].match or self._is_new(table)):
            return False
        return bool(self._other_readers(entity) or self._requests(entity))

    def _is_new(self, table: IdColumns) -> bool:
        """Whether the hub writes a table, and has taken none of its rows for records yet."""
        if not table.is_written or self._store.rows.get(state.BACKFILLS + table.reader, {}).get("done"):
            return False
        prefix = f"{state.merged_prefix(table.flow.entity)}{self._system}-"
        return table.flow.backfill or next(iter(self._store.bucket.keys(prefix)), None) is None

    def _readers(self, entity: str) -> list[str]:
        """Return the databases from which the entity is read, the first system first."""
        config, first = self._config, self._origins(entity).first
        names = {flow.system: None for flow in config.flows_about(entity) if flow.inbound and holds_rows(config, flow)}
        return sorted(names, key=lambda name: name != first)

    def _other_readers(self, entity: str) -> list[str]:
        """Return the others that this node reaches."""
        others = (name for name in self._readers(entity) if name != self._system)
        return [name for name in others if reaches(self._config, name, self._store)]

    def _requests(self, entity: str) -> list[IdRequest]:
        """Return one if another node has the first reader.  The records stand for all further ones too."""
        far = (name for name in self._readers(entity)[:1] if not reaches(self._config, name, self._store))
        return [IdRequest(name, self._system, entity) for name in far]

    def _recorded(self, entity: str) -> list[Database | RecordedTable]:
        return [RecordedTable(self._config, self._store, each) for each in self._requests(entity)]

    def _request_ids(self) -> None:
        """Ask for all tables at once, since each answer takes a while."""
        for request in (each for entity in self.local for each in self._requests(entity)):
            if not request.is_answered(self._store) and self._has_rows_to_pair(self.local[request.entity]):
                request.send(self._store)

    def _withdraw_requests(self, entity: str) -> None:
        for request in self._requests(entity):
            request.withdraw(self._store)

    def _pair_existing_rows(self, entity: str) -> None:
        """Pair the rows of the entity's table and all others that are due, so a person gets all questions at once."""
        needed = ancestors_of(self.local, entity)
        self._require_answers(needed)
        with _setting_up[self._system, ""], ExitStack() as stack:
            if self._has_mark(entity):  # by the task that had the lock
                return
            self._request_ids()
            databases, waiting = Databases(stack, self._config, self._store, self._neighbour), set[str]()
            for group in sorted(groups_of(self.local), key=needed.isdisjoint):
                has_to_wait = any(possible_parents(self.local[each], waiting) for each in group)
                try:
                    if has_to_wait or not self._pair_group(group, databases):
                        waiting.update(group)
                except Unavailable:
                    if needed.isdisjoint(group):  # the task that needs the table will report it
                        break
                    raise
            if not self._has_mark(entity):
                self._require_answers(needed)
                raise Undecided(f"The rows of {self.local[entity].flow.resource} are compared again.")

    def _require_answers(self, entities: Iterable[str]) -> None:
        for entity in sorted(entities):
            Doubts(self._store, self.local[entity].flow).require_answers()

    def _pair_group(self, group: list[str], databases: Databases) -> bool:
        """Returns False if it waits for a person."""
        try:
            self._require_answers(group)
        except Undecided:
            return False
        due = [self.local[entity] for entity in group if self._has_rows_to_pair(self.local[entity])]
        tasks = {
            table.flow.entity: Task(self._new_pairs(table), self._others(table, databases), not self._is_new(table))
            for table in due
            if self._has_integer_key(table)
        }
        if not tasks:
            return True
        with closing(Pairing(self._config, self._store, databases.reader(self), tasks)) as pairing:
            results = pairing.run()
            if not self._accepts(results):
                return False
            self._set_up({tasks[entity].pairs: result.pairs.pages() for entity, result in results.items()})
        for task in tasks.values():
            Doubts(self._store, task.pairs.flow).forget()
        return True

    def _others(self, table: IdColumns, databases: Databases) -> list[Database | RecordedTable]:
        """Those to compare with: the first system, those before this one, and any other that is set up already."""
        entity, found = table.flow.entity, self._recorded(table.flow.entity)
        systems = [flow.system for flow in self._config.flows_about(entity)]
        for name in self._other_readers(entity):
            other = databases.tables(name)
            is_earlier = systems.index(name) < systems.index(self._system) or not table.is_read
            if other.local[entity].flow.may_create_table and not other._has_had_rows(entity):  # it may not exist yet
                continue
            if name == self._origins(entity).first or is_earlier or other._has_marks(entity):
                other.pairs(entity)
                if other._has_rows(entity):
                    reused_ids.require_keys_of_newcomers(self._store, other.local[entity])
                found += [databases.reader(other)] if other._has_had_rows(entity) else []
        return found

    def _has_had_rows(self, entity: str) -> bool:
        return self._has_rows(entity) or KnownRows(self._config, self._store, self.local[entity].flow).exist()

    def _has_marks(self, entity: str) -> bool:
        return all(map(self._has_mark, ancestors_of(self.local, entity, only_listed=True)))

    def _neighbour(self, system: str, stack: ExitStack) -> Tables:
        connector = stack.enter_context(closing(known_connector(self._config, system, self._store)))
        return Tables(self._config, self._store, connector)

    def _accepts(self, results: Mapping[str, Result]) -> bool:
        """Asks about the doubtful pairs, if there are any."""
        tallies = [(each.pairs.flow, *item) for each in results.values() for item in each.tallies.items()]
        doubtful = [(flow, other, tally) for flow, other, tally in tallies if tally.doubtful]
        for flow, other, tally in doubtful:
            Doubts(self._store, flow).ask(other, tally)
        for flow, other, tally in () if doubtful else tallies:
            log.info("%s: %s", flow.name, tally.describe(self._system, other))
        return not doubtful

    @cached_property
    def _reader(self) -> Reader:
        return Reader(self)

    def translate(self, events: list[Event], trial: Mapping[str, Pairs]) -> list[Event]:
        """Give rows the hub's keys.  `trial` has the pairs of tables that are not set up yet."""
        self._pairs |= trial
        try:
            return self._reader.present(events)
        finally:
            for entity in trial:
                del self._pairs[entity]

    # -- the ids of new rows

    def equal_ids(self, pairs: Pairs) -> EqualIds | None:
        """None unless the table is to have the ids of the databases that keep their new ids apart."""
        entity = pairs.flow.entity
        if not gets_equal_ids(self._config, self.local[entity]):
            return None
        return EqualIds(self._config, self._store, pairs, self._origins(entity).first, self.kept(entity))

    def original_ids(self, pairs: Pairs) -> OriginalIds:
        entity = pairs.flow.entity
        return OriginalIds(self._config, self._store, pairs, self._id_columns[entity], self._origins(entity).first)

    def watch(self) -> None:
        """Note the highest ids of the tables that are read.  One that is missing holds up only its own flows."""
        with one_look(self._connector.catalogue()):
            read = [name for name, each in self.local.items() if each.is_read and self.db.has_table(each.flow.resource)]
        self.open_together(read)
        plain = [pairs for pairs in map(self.pairs, read) if pairs is not None and pairs.spelling.is_plain]
        for pairs, ((highest,),) in zip(plain, self.db.queries([each.highest_row_sql for each in plain]), strict=True):
            origins.note_highest_id(self._store, pairs.flow.entity, int(highest or 0))
        for entity in read:
            if entity in self.generated:
                self.db.watch(self.local[entity].flow)
                self._note_freed_ids(self.local[entity].flow)

    def _note_freed_ids(self, flow: Flow) -> None:
        """Make up for the time in which a table was not read.  Its backfill begins only after `watch`."""
        if not freed_ids.may_be_unnoted(self._store, flow):
            return
        if self.db.reuses_ids(flow) and (pairs := self.pairs(flow.entity)) is not None and pairs.table is not None:
            with self._connector.transaction():
                freed_ids.note_free_ids(pairs)
            with closing(Database(self._config, self._store, self._system, self.translate)) as database:
                rows = database.rows(flow.entity, {})
                new = list(freed_ids.pairs_for_reused_ids(self._config, self._store, pairs, rows))
            with self._connector.transaction():
                self.pair_table.lock()
                pairs.add(new)
        freed_ids.mark_as_noted(self._store, flow)

    def reserve(self, entity: str, mark: str | None = None) -> None:
        """Have an empty table, or a copy, keep the first system's ids free.  Call it outside a transaction.

        `mark` is the table's `KEPT`, if the caller has found one.
        """
        pairs = self.pairs(entity)
        if pairs is None or pairs.spelling.is_plain or entity in self._kept:
            return
        if not (highest := origins.highest_id(self._store, entity)):
            return
        has_series = interleaves(self._config, pairs.flow)  # the first system's older ids are of every series
        if gets_equal_ids(self._config, self.local[entity]) and not has_series:  # a sequence would leave its range
            return
        with _setting_up[self._system, entity]:
            mark, is_empty = (mark, False) if mark else pairs.mark_and_emptiness(KEPT)
            if mark is None:
                is_copy = self._system in self._origins(entity).shared
                if not (is_copy or is_empty or has_series):
                    mark = "0 0"
                else:
                    mark = f"{self.db.reserve(pairs.flow, highest) if entity in self.generated else 0} {highest}"
                self.pair_table.set_mark(pairs.flow.first_resource, KEPT, mark)
        after, last = map(int, mark.split())
        self._kept[entity] = range(after + 1, last + 1)

    def kept(self, entity: str) -> range:
        """The ids that are free for the records with these plain keys."""
        return self._kept.get(entity, range(0))
