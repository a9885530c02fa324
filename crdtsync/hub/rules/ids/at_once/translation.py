"""Turns a single request with the hub's keys into one with a database's ids."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from crdtsync.hub.config.ids import IdColumns, holds_rows
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.sql.drawing_ahead import Demand, DrawsAhead
from crdtsync.hub.connectors.sql.single_requests import NeedsSteps
from crdtsync.hub.kit.row_locks import RowLocks
from crdtsync.hub.kit.single_requests import Call, Preamble, SingleRequest
from crdtsync.hub.rules.ids.at_once.drafts import Draft
from crdtsync.hub.rules.ids.at_once.excerpts import Excerpt
from crdtsync.hub.rules.ids.at_once.new_rows import NewRows
from crdtsync.hub.rules.ids.locating import entities_of, locate
from crdtsync.hub.rules.ids.loose import LooseReferences
from crdtsync.hub.rules.ids.pairs import Keys, parsed
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.unused_ids import DrawnId
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

DRAWS_MAX = 2  # the second knows the pairs, and makes up for what the first has misjudged

DrawnIds = dict[str, dict[str, DrawnId]]  # by entity and key


class Translation:
    """Serves one attempt at a delivery."""

    def __init__(
        self,
        config: HubConfig,
        store: State,
        connector: Connector,
        tables: Tables,
        *,
        unusable: Collection[str],
        matched: Collection[str],
    ) -> None:
        """The tables of the `unusable` entities are not ready.  The `matched` entities have a `RowMatcher`."""
        self._config, self._connector, self._tables = config, connector, tables
        self._unusable, self._matched = unusable, matched
        self._loose = LooseReferences(config, store, tables, self._excerpt_of, connector.has_record)
        self._excerpts: dict[str, Excerpt] = {}  # by entity
        self._new_rows: dict[str, NewRows] = {}  # by entity
        self._is_asking = False

    def of(self, request: SingleRequest) -> SingleRequest | None:
        """Return None if it needs steps, which also show whose table is at fault.  Raises Unavailable."""
        try:
            return self._translated(request)
        except (NeedsSteps, Unavailable):
            if self._is_asking:
                raise
            return None

    def drawn_ids(self) -> DrawnIds:
        return {entity: rows.drawn for entity, rows in self._new_rows.items()}

    def known_keys(self) -> dict[str, Keys]:
        return {entity: excerpt.known_keys() for entity, excerpt in self._excerpts.items() if excerpt.is_used}

    def _translated(self, request: SingleRequest) -> SingleRequest:
        drafts = [(call, self._drafts_of(call)) for call in request.calls]
        keys = self._wanted_keys([draft for _, some in drafts for draft in some], [*request.awaited, *request.wanted])
        for entity, some in keys.items():
            if (excerpt := self._excerpt_of(entity)) is not None:
                excerpt.expect_keys(some)
        for entity in self._excerpts.keys() & keys.keys() & set(self._matched):
            if len(self._excerpts[entity].ids(keys[entity])[0]) < len(keys[entity]):
                raise NeedsSteps
        self._number_new_rows(drafts)
        calls = [_with_writes(call, some) for call, some in drafts]
        awaited, wanted = self._located(request.awaited), self._located(request.wanted)
        return request._replace(calls=calls, awaited=awaited, wanted=wanted, preamble=self._preamble(calls))

    def _excerpt_of(self, entity: str) -> Excerpt | None:
        if entity in self._unusable:
            raise NeedsSteps
        if entity not in self._excerpts and (pairs := self._tables.pairs(entity)) is not None:
            self._excerpts[entity] = Excerpt(pairs, lambda: self._ask({}))
        return self._excerpts.get(entity)

    def _table_of(self, flow: Flow) -> IdColumns | None:
        return self._tables.columns.get(flow.resource) if holds_rows(self._config, flow) else None

    def _drafts_of(self, call: Call) -> list[Draft]:
        if (table := self._table_of(call.flow)) is None:
            return []
        groups, refusals = self._loose.by_type(table, call.writes)
        if refusals or any(entity in self._unusable for plain, _ in groups for entity in plain.references.values()):
            raise NeedsSteps
        return [Draft(self._connector, self._tables, call.flow, each, self._loose, self._excerpt_of) for each in groups]

    def _wanted_keys(self, drafts: list[Draft], locks: list[RowLocks]) -> dict[str, set[str]]:
        keys: dict[str, set[str]] = defaultdict(set)
        for draft in drafts:
            for entity, some in draft.wanted_keys().items():
                keys[entity] |= some
        for flow, writes, _ in locks:
            for column, entity in entities_of(table, flow).items() if (table := self._table_of(flow)) else ():
                keys[entity] |= {str(key) for write in writes if (key := write.key_data.get(column)) is not None}
        return {entity: some for entity, some in keys.items() if some}

    def _number_new_rows(self, drafts: list[tuple[Call, list[Draft]]]) -> None:
        for entity, excerpt in self._excerpts.items():
            if own := [draft for call, some in drafts if call.flow.entity == entity for draft in some if draft.new]:
                self._new_rows[entity] = NewRows(self._tables, excerpt, own)
        unfinished = list(self._new_rows.values())
        for turn in range(DRAWS_MAX):
            self._ask({rows: demand for rows in unfinished if (demand := rows.demand(is_first=not turn))})
            for rows in unfinished:
                rows.assign()
            unfinished = [rows for rows in unfinished if rows.lacking]

    def _ask(self, demands: Mapping[NewRows, Demand]) -> None:
        """Make one request for the open questions of all excerpts, and for the demands."""
        questions = [question for excerpt in self._excerpts.values() for question in excerpt.questions]
        if not (questions or demands):
            return
        assert isinstance(self._connector, DrawsAhead)
        self._is_asking = True
        answers = self._connector.draw_ahead([each.query for each in questions], list(demands.values()))
        self._is_asking = False
        if answers is None:
            raise NeedsSteps
        for excerpt in self._excerpts.values():
            excerpt.questions.clear()
        for question, found in zip(questions, answers.rows, strict=True):
            question.take(parsed(found))
        for rows, supply in zip(demands, answers.supplies, strict=True):
            if supply is not None:
                rows.note(supply)
        if None in answers.supplies:
            raise NeedsSteps

    def _located(self, locks: Sequence[RowLocks]) -> list[RowLocks]:
        found = []
        for each in locks:
            if (table := self._table_of(each.flow)) is None:
                found.append(each)
            elif writes := locate(table, each.flow, each.writes, self._loose, self._excerpt_of):
                found.append(each._replace(writes=list(writes.values())))
        return found

    def _preamble(self, calls: list[Call]) -> Preamble:
        excerpts = self._excerpts.values()
        has_own_pairs = any(call.flow.entity in self._excerpts for call in calls if self._table_of(call.flow))
        counters = {each.condition for ids in self.drawn_ids().values() for each in ids.values()}
        return Preamble(
            locks=[self._tables.pair_table.lock_sql] if has_own_pairs else [],
            conditions=[*(condition for each in excerpts for condition in each.conditions()), *sorted(counters)],
            writes=[statement for each in excerpts for statement in each.statements()],
        )


def _with_writes(call: Call, drafts: list[Draft]) -> Call:
    translated = {place: write for draft in drafts for place, write in draft.translated().items()}
    return call._replace(writes=[translated[place] for place in range(len(call.writes))]) if drafts else call
