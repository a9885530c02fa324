"""The promises of one-way targets about the way to their final state."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Any, NamedTuple

from crdtsync.devtools.hub_sim.scenarios.tables.layout import EDITED, Layout
from crdtsync.devtools.hub_sim.systems import Database, Queue
from crdtsync.devtools.hub_sim.violation import Violation

Contents = frozenset[tuple[Any, ...]]


class Commit(NamedTuple):
    time: float
    by: str
    contents: Contents  # of all tables, afterwards


def _commits(database: Database, layout: Layout) -> Iterator[Commit]:
    rows: set[tuple[Any, ...]] = set()
    for _, group in groupby(database.journal, key=lambda change: change.transaction):
        for change in group:
            columns = ["id", *layout.columns(change.table)]
            if change.before is not None:
                rows.discard(tuple(change.before[name] for name in columns))
            if change.after is not None:
                rows.add(tuple(change.after[name] for name in columns))
        yield Commit(change.time, change.by, frozenset(rows))


def check_whole_transactions(
    source: Database, copy: Database, layout: Layout, upsets: list[float], count: Callable[[str], None]
) -> None:
    """Each commit in the copy has to be a state that the source had.  Raises Violation.

    The `upsets` are the times at which the source lost its log, or somebody changed the copy.  After each, and after
    the first write, the promise holds again once the copy has reached a later state of the source.
    """
    states, commits = list(_commits(source, layout)), list(_commits(copy, layout))
    upsets, caught_up = [*upsets, *(commit.time for commit in commits[:1])], 0.0
    for commit in commits:
        last_upset = max(upset for upset in upsets if upset <= commit.time)
        had = {state.contents: state.time for state in states if state.time <= commit.time}
        caught_up = max(caught_up, had.get(commit.contents, 0))
        if caught_up > last_upset and commit.by == "hub":
            if commit.contents not in had:
                nearest = min(had, key=lambda contents: len(contents ^ commit.contents))
                rows = sorted(map(str, nearest ^ commit.contents))[:4]
                raise Violation(f"half a transaction: the copy had a mixed state at {commit.time % 1000:.4f}: {rows}")
            count("commit checked for whole transactions")


def last_messages(feed: Queue, table: str) -> dict[str, dict[str, Any]]:
    """By key, the records that a consumer has who drops the repeats."""
    records, seen = {}, set()
    for message in feed.messages:
        if message.resource == table and (write := message.write).id not in seen:
            seen.add(write.id)
            records[write.key] = None if write.deleted else write.data
    return {key: data for key, data in records.items() if data is not None}


def check_every_change(source: Database, feed: Queue, count: Callable[[str], None]) -> None:
    """From a field's first message on, a flow of changes has each committed value once, and in order.

    It may lack those that the source's log has lost.  Raises Violation.
    """
    committed: dict[tuple[str, str], list[Any]] = {}
    lost: set[tuple[str, str, Any]] = set()
    for transaction, group in groupby(source.journal, key=lambda change: change.transaction):
        for tag, row in {change.after["tag"]: change.after for change in group if change.after}.items():
            for column in EDITED:
                values = committed.setdefault((tag, column), [])
                if transaction in source.missed and values[-1:] != [row[column]]:
                    lost.add((tag, column, row[column]))
                _append_if_new(values, row[column])
    sent: dict[tuple[str, str], list[Any]] = {}
    for write in {message.write.id: message.write for message in feed.messages}.values():
        for column in EDITED if not write.deleted else ():
            _append_if_new(sent.setdefault((write.data["tag"], column), []), write.data[column])
    for field, values in sent.items():
        wanted = [value for value in committed[field] if (*field, value) not in lost]
        received = [value for value in values if value in wanted]
        if received != wanted[len(wanted) - len(received) :]:
            raise Violation(f"changes: the feed has {values} for {field}, whose values were {wanted}")
        count("field checked for every change")


def _append_if_new(values: list[Any], value: Any) -> None:
    if values[-1:] != [value]:
        values.append(value)
