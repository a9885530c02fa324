"""The task that merges duplicates.  The store has no index of values, so it searches only after new dead letters."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import closing
from itertools import islice
from typing import Any

from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.relations import Relations
from crdtsync.hub.records.duplicates import FORWARDS, Forward, all_forwards, forward_key, forward_of
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import waits
from crdtsync.hub.runtime.duplicates.children import CHILDREN_AT_ONCE, Children
from crdtsync.hub.runtime.duplicates.likeness import Likeness
from crdtsync.hub.runtime.duplicates.merging import Merging, attribute
from crdtsync.hub.runtime.duplicates.pairs import Pair, Pairs, can_have_pairs, is_about_unique_value
from crdtsync.hub.runtime.duplicates.questions import Questions, end_others, take_answers
from crdtsync.hub.spec import COPIES
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import REST, Worker
from crdtsync.hub.store import contacts, state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

INTERVAL = 0.5  # s between two rounds, at least
REST_FACTOR = 10  # the rounds take at most a tenth of the time
MERGERS_AT_ONCE = 200  # since other work waits meanwhile
GRACE_SECONDS = 60.0  # for which all nodes have to be in reach after a duplicate's last row has gone

Letters = Sequence[dict[str, Any]]


def is_needed(pipeline: Pipeline) -> bool:
    """A partition has only some of a table's records."""
    entities = pipeline.config.entities if pipeline.config.partition is None else ()
    return any(can_have_pairs(pipeline, entity) for entity in entities)


class Duplicates:
    """Runs on the node that merges.  All that it has to remember across a restart is in the store."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._store = pipeline, pipeline.state
        self._found: dict[str, tuple[str, list[Pair]]] = {}  # by entity, with a digest of the letters behind them
        self._is_merging = False  # some duplicates have yet to leave their databases
        self._followed = ""  # a digest of the letters and duplicates at the last search for children
        self._gone_since: dict[tuple[str, str], float] = {}  # by entity and key of a duplicate without a row

    def run(self, worker: Worker) -> Steps[None]:
        changed, store = Signal(), self._store
        with (
            closing(Changes(store, state.DEAD_LETTERS, changed)) as letters,
            closing(Changes(store, state.OPEN_CONFLICTS, changed)) as conflicts,  # an answer closes one
        ):
            is_pending = True
            while not worker.stopping:
                changed.clear()
                conflicts.take()
                if letters.take() or is_pending:
                    began = store.clock.processor_time()
                    is_pending = yield from self._round()
                    worker.succeeded()
                    yield max(INTERVAL, REST_FACTOR * (store.clock.processor_time() - began))
                yield from worker.rest(changed, seconds=INTERVAL if self._is_merging else REST)

    def _round(self) -> Steps[bool]:
        """Return whether anything can change although no letter does, as by an answer."""
        rows = (row for _, row in self._store.rows.items(state.DEAD_LETTERS))
        letters = [row for row in rows if row["kind"] == "delivery" and row.get("curable")]
        by_entity = grouped(filter(is_about_unique_value, letters), lambda letter: letter["entity"])
        entities = [
            name for name in by_entity if name in self._pipeline.mergers and can_have_pairs(self._pipeline, name)
        ]
        self._found = {name: found for name, found in self._found.items() if name in entities}
        for entity in entities:
            if self._found.get(entity, ("",))[0] != (digest := _digest(by_entity[entity])):
                keys = sorted({letter["key"] for letter in by_entity[entity]})
                self._found[entity] = digest, (yield from Pairs(self._pipeline, entity).search(keys))
        self._decide()
        self._is_merging = next(iter(self._store.bucket.keys(FORWARDS)), None) is not None
        if self._is_merging:
            yield from self._follow(letters)
        return self._is_merging or any(pairs for _, pairs in self._found.values())

    # -- pairs

    def _decide(self) -> None:
        asked, postponed = set[str](), set[str]()
        with self._pipeline.atomic_lock:
            if not self._pipeline.merging:
                return
            take_answers(self._store)
            for entity, (_, found) in self._found.items():
                pairs = Pairs(self._pipeline, entity)
                reason = waits.reason_to_wait(self._store, "rely on records", pairs.flows)
                if reason or (ids := self._merge_or_ask(pairs, found) if found else []) is None:
                    postponed.add(entity)
                else:
                    asked.update(ids)
            end_others(self._store, asked, postponed)

    def _merge_or_ask(self, pairs: Pairs, found: list[Pair]) -> list[str] | None:
        """Return the ids of the questions that are open, or None if it has left mergers to the next round."""
        likeness = Likeness(self._pipeline, self._relations(), pairs.entity)
        questions, work = Questions(self._pipeline, pairs, likeness), Work(self._store)
        holding = (each for each in found if pairs.holds(work, each))
        decided = (each for each in holding if questions.unwanted(each) or questions.reason_to_merge(work, each))
        for pair in (some := list(islice(decided, MERGERS_AT_ONCE))):
            self._settle(pairs, questions, pair)
        if len(some) == MERGERS_AT_ONCE:
            return None
        work = Work(self._store)
        return questions.ask(work, [pair for pair in found if pairs.holds(work, pair)])

    def _settle(self, pairs: Pairs, questions: Questions, pair: Pair) -> None:
        with self._pipeline.work() as work:
            for record in work.records(pairs.entity, [pair.kept, pair.duplicate]):
                record.touch(None)  # another node may have read edits that are not merged yet
            work.flush()
            if not pairs.holds(work, pair):
                return
            if key := questions.unwanted(pair):
                attribute(record := work.record(pairs.entity, key))
                self._pipeline.mergers[pairs.entity].overrule(work, record, EXISTS, False, work.clock.time())
            elif reason := questions.reason_to_merge(work, pair):
                work.atomic = True
                merging = Merging(self._pipeline, work, pairs.entity)  # a unique row has one copy
                merging.merge(pair.duplicate, pair.kept, dict.fromkeys([*pair.fields, COPIES]), reason)
                log.info("%s:%s is merged into %s, since %s", pairs.entity, pair.duplicate, pair.kept, reason)

    def _relations(self) -> Relations:
        return Relations(self._store, describe(self._store))

    # -- merged duplicates

    def _follow(self, letters: Letters) -> Steps[None]:
        """A late child shows as a dead letter, unless no foreign key checks it.  The last search finds those."""
        forwards = list(all_forwards(self._store))
        ending = yield from self._forward_edits(forwards)
        digest = state.digest(_digest(letters), [(each.entity, each.key) for each in forwards])
        if ending or digest != self._followed:
            known = [each for each in forwards if each.entity in self._pipeline.mergers]
            yield from Children(self._pipeline, self._relations()).follow(known)
            self._followed = digest
        for some in chunks(ending, CHILDREN_AT_ONCE):
            with self._pipeline.work() as work:
                for each in some if self._pipeline.merging else ():
                    Merging(self._pipeline, work, each.entity).end(each)

    def _forward_edits(self, forwards: list[Forward]) -> Steps[list[Forward]]:
        """Return the duplicates of which nothing more can come.  A node that is out of reach may have their rows."""
        pipeline, now, gone = self._pipeline, self._store.clock.monotonic(), list[Forward]()
        for some in chunks(forwards, CHILDREN_AT_ONCE):
            with pipeline.atomic_lock, pipeline.work() as work:
                for each in some if pipeline.merging else ():
                    work.atomic, forward = True, forward_of(work, each.entity, each.key)
                    if each.entity not in pipeline.mergers:
                        work.late[forward_key(each.entity, each.key)] = None
                    elif forward is not None and not Merging(pipeline, work, each.entity).forward(forward):
                        gone.append(forward)
            yield 0
        if any(seconds is not None for seconds in contacts.absences(self._store).values()):
            gone = []
        names = [(each.entity, each.key) for each in gone]
        self._gone_since = {name: self._gone_since.get(name, now) for name in names}
        return [each for each in gone if now > self._gone_since[each.entity, each.key] + GRACE_SECONDS]


def _digest(letters: Letters) -> str:
    """A letter gets a new time whenever its reason or its values change."""
    return state.digest([(letter["id"], letter["time"]) for letter in letters])
