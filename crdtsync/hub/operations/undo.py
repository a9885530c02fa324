"""Reverts changes: plans that from the change log, and queues the steps for the node that merges.

    with undo.plan(store, Selection(system="erp", since=time.time() - 3600)) as plan:
        print(plan.preview(20))
        undo.execute(store, plan, by="dana", reason="The import had no prices.")

A plan can have millions of steps, so it is kept in a temporary SQLite file.
"""

from __future__ import annotations

import json
import math
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice

from msgspec import to_builtins
from msgspec.structs import asdict, replace

from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.operations import undo_kept
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.history import field_change
from crdtsync.hub.operations.reading import Row, chunks, instant, is_key, wait_until
from crdtsync.hub.operations.reversal import Reversal, Rules
from crdtsync.hub.operations.selection import Selection, checked, entities_of
from crdtsync.hub.operations.undo_changes import ChangesByRecord
from crdtsync.hub.operations.undo_inserts import Inserts
from crdtsync.hub.operations.undo_kept import KeptRows, is_id
from crdtsync.hub.operations.undo_notes import notes_on
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.kept import jobs
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats, queues, undo_log
from crdtsync.hub.store.logs.change_log import Change, ChangeLog, Entry
from crdtsync.hub.store.logs.undo_log import Counts, Request, Skipped, Step
from crdtsync.hub.store.state import ROW_BYTES_MAX, State

PART_STEPS = 100  # records and movements that the hub handles at a time, under its lock
PART_BYTES = 200_000
ROWS_SECONDS = 5  # for which `execute` awaits the kept rows of restored records, which depend on their flows
RETENTION_HINT = "`changes` and `changes_bytes_max` in [hub.retention] say how much the change log keeps."
BLANK_LINE = dict.fromkeys(("entity", "key", "action", "field", "reason"), "") | dict.fromkeys(("old", "new", "amount"))
SCHEMA = """
CREATE TABLE parts (entity TEXT, steps BLOB);
CREATE TABLE lines (skipped INTEGER, line TEXT);
"""


class Plan:
    """What an undo would do.  `plan` makes one."""

    def __init__(self, store: State, hub: Description, selection: Selection, db: sqlite3.Connection) -> None:
        self.selection, self.counts = selection, Counts()
        self.changes = 0  # that are selected
        self.as_of = 0.0  # the commit time of the last of them
        self.renames: dict[str, str] = {}  # by entity, `ChangeLog.renames` before the log was read
        self._store, self._hub, self._db = store, hub, db
        self._inserts = Inserts(store, db, selection.committed_since)
        self.kept = KeptRows(store, hub, db)
        self._touched: dict[str, set[str]] = {}  # by entity, the fields that the steps change
        self._reasons: Counter[str] = Counter()  # for leaving things alone

    @property
    def is_empty(self) -> bool:
        return not self._touched and self.kept.is_empty

    def preview(self, limit: int) -> Row:
        """Its numbers, up to `limit` of its `steps` and of what is `left_alone` (0: all), and `notes` on its reach.

        `kept` has an `Effect` for each table that gets kept rows back.
        Give `as_of` to `plan` to select the same changes again.
        """
        steps, left_alone = self.lines(), self.lines(skipped=True)
        kept = self.kept.effects()
        return {
            "changes": self.changes,
            **asdict(self.counts),
            "steps": list(islice(steps, limit or None)),
            "left_alone": list(islice(left_alone, limit or None)),
            "kept": to_builtins(kept),
            "truncated": any(steps) or any(left_alone),
            "reasons": dict(self._reasons.most_common(10)),
            "notes": notes_on(self._store, self._hub, self.selection, self._touched, self.counts, kept),
            "as_of": self.as_of,
        }

    def lines(self, *, skipped: bool = False) -> Iterator[Row]:
        """What it does, or what it leaves alone: entity, key, action, field, old, new, amount and reason.

        The action is `revert`, `move`, `restore`, `delete` or `skip`.  `old` is the present value.
        """
        for (line,) in self._db.execute("SELECT line FROM lines WHERE skipped = ?", (skipped,)):
            yield BLANK_LINE | json.loads(line)

    def parts(self) -> Iterator[tuple[str, bytes]]:
        """(entity, compressed steps) for the queue."""
        return self._db.execute("SELECT entity, steps FROM parts")

    # -- making it

    def add_entity(self, entity: str, entries: Iterator[tuple[Entry, bool]], as_of: float) -> None:
        """`entries` are the changes in order, each with whether it matches the selection."""
        self.renames[entity] = ChangeLog(self._store).renames(entity)
        changes = ChangesByRecord(self._db, entity)
        for entry, matches in entries:
            selected = matches and entry.committed <= as_of
            if selected:
                self.changes, self.as_of = self.changes + 1, max(self.as_of, entry.committed)
            changes.add(entry, selected)
        packed: list[bytes] = []
        count = 0
        for step in self._steps(entity, changes):
            one = codec.pack(step)
            if packed and (count >= PART_STEPS or len(one) + sum(map(len, packed)) > PART_BYTES):
                self._add_part(entity, packed)
                packed, count = [], 0
            packed.append(one)
            count += max(len(step.movements), 1)
        if packed:
            self._add_part(entity, packed)

    def add_kept(self, as_of: float) -> None:
        """Call it after the entities."""
        self.kept.add_selected(self.selection, as_of, self._skip)
        self.kept.add_revived()
        self.changes, self.as_of = self.changes + self.kept.selected, max(self.as_of, self.kept.as_of)

    def _add_part(self, entity: str, packed: list[bytes]) -> None:
        self._db.execute("INSERT INTO parts VALUES (?, ?)", (entity, undo_log.compress_steps(packed)))

    def _steps(self, entity: str, changes: ChangesByRecord) -> Iterator[Step]:
        fields = Fields(self._hub.entity(entity), None)
        sellers = (flow.system for flow in self._hub.flows_about(entity) if flow.movements and flow.movements.returns)
        rules = Rules(self.selection, fields.ledgers, self._inserts.has, fields.totals, frozenset(sellers))
        for keys in chunks(changes.keys()):
            for key, row in zip(keys, self._store.rows.packed(state.merged_prefix(entity), keys), strict=True):
                merged = read_merged(row)
                step = self._step(rules, entity, key, merged, changes)
                if step is not None and self._fits_queue(entity, step):
                    self._describe(entity, step, merged)
                    yield from _in_pieces(step)

    def _step(self, rules: Rules, entity: str, key: str, merged: Merged, changes: ChangesByRecord) -> Step | None:
        reversal = Reversal(rules, key, merged, partial(self._skip, entity, key))
        if changes.has_displaced(key):
            self._skip(entity, key, "", "another record has its key now")
        last = None  # of the selected changes
        versions: dict[tuple[str, float], int] = {}  # around a failover, two nodes log one deletion
        for entry, selected in changes.of(key):
            reversal.take(entry, selected)
            if selected:
                last = entry
                versions.setdefault((entry.change.kind, entry.change.time), entry.change.version)

        def counted_at(name: str) -> float:
            counted = self._store.bucket.map(f"{entity}:{key}").ledger(name).counted_at
            return counted.timestamp() if counted else 0

        step = reversal.step(counted_at)
        if step is not None and last is not None and step.action != "delete":  # an update may have left a `where`
            version = versions[last.change.kind, last.change.time] if step.action == "restore" else step.version
            self.kept.note_revived(entity, key, version, last.committed)
        return step

    def _fits_queue(self, entity: str, step: Step) -> bool:
        packed = codec.pack(replace(step, movements=[]))
        fits = len(packed) < PART_BYTES or len(undo_log.compress_steps([packed])) < ROW_BYTES_MAX
        if not fits:
            self._skip(entity, step.key, "", "its old values are too large")
        return fits

    def _describe(self, entity: str, step: Step, merged: Merged) -> None:
        self.counts.add(step)
        self._touched.setdefault(entity, set()).update(step.fields, (movement.field for movement in step.movements))
        lines: list[Row] = [{"action": step.action}]
        if step.action == "update":
            lines = [
                {"action": "revert", **field_change(self._hub, entity, name, merged.values.get(name), field.value)}
                for name, field in step.fields.items()
            ]
            lines += [{"action": "move", "field": one.field, "amount": one.amount} for one in step.movements]
        for line in lines:
            self._add_line({"entity": entity, "key": step.key, **line})

    def _skip(self, entity: str, key: str, field: str, reason: str) -> None:
        self.counts.skipped += 1
        self._reasons["a conflict is open" if reason.startswith("conflict ") else reason] += 1
        self._add_line(_skip_line(Skipped(entity, key, field, reason)))

    def _add_line(self, line: Row) -> None:
        self._db.execute("INSERT INTO lines VALUES (?, ?)", (line["action"] == "skip", json.dumps(line)))


def _skip_line(skipped: Skipped) -> Row:
    return BLANK_LINE | {"action": "skip", **asdict(skipped)}


def _in_pieces(step: Step) -> Iterator[Step]:
    """A record that sells well can have more movements than fit into one part."""
    yield replace(step, movements=step.movements[:PART_STEPS])
    for movements in chunks(step.movements[PART_STEPS:], PART_STEPS):
        yield Step(step.key, "update", step.version, movements=movements)


@contextmanager
def plan(store: State, selection: Selection, *, as_of: float = math.inf) -> Iterator[Plan]:
    """Plan to undo the selected changes, except those committed after `as_of`.  It changes nothing.

    Raises Rejected if the selection is too wide to be meant, or if the change log no longer has all of it.
    It does so too while a node that has failed over is away.
    """
    if not selection.is_bounded:
        raise Rejected("An undo needs the id of a change, a transaction, a correlation id, or a time to go back to.")
    if failed := heartbeats.replaced_nodes(store):
        raise Rejected(
            f"The node {failed[0]} has failed, and may have the latest changes and saved rows, which an undo needs.",
            hint=f"Bring it back. If it is lost, run this first: crdtsync evict {failed[0]}",
        )
    hub, selection = checked(store, selection)
    log = ChangeLog(store)
    entities, since, key = _scope(store, hub, log, selection)
    with closing(sqlite3.connect("")) as db:
        db.executescript(SCHEMA)
        made = Plan(store, hub, selection, db)
        for entity in entities:
            locations = {part for parts in Fields(hub.entity(entity), None).totals.values() for part in parts}
            made.add_entity(entity, _entries(log, entity, selection, since, key, locations), as_of)
        made.add_kept(as_of)
        if is_id(selection.change) and not made.kept.selected:
            hint = f"`crdtsync hub history` lists the ids. They may also have expired: {RETENTION_HINT}"
            raise NotFound(f"The hub keeps no such rows under {selection.change!r:.80}.", hint=hint)
        _check_reach(store, log, entities, selection)  # afterwards, since retention goes on meanwhile
        yield made


def _scope(store: State, hub: Description, log: ChangeLog, selection: Selection) -> tuple[list[str], float, str]:
    """(entities, first commit time, key or "") of the part of the log that has the selected changes."""
    id = selection.change
    if is_id(id):
        return [], 0, ""
    edited = [entity for entity in entities_of(hub, selection) if not hub.entities[entity].is_computed]
    if selection.entity and not edited and not any(entries for *_, entries in undo_kept.selected(store, selection)):
        raise Rejected(f"{selection.entity} is derived.", hint="Undo the change of its sources, and it follows.")
    if not id or (id.startswith(undo_log.ID_PREFIX) and is_key(id) and undo_log.request(store, id)):
        return edited, selection.committed_since, ""
    entry = log.entry(id)
    if entry is None:
        hint = f"`crdtsync hub history` lists the ids. It may also have expired: {RETENTION_HINT}"
        raise NotFound(f"The change log has no change {id!r:.80}.", hint=hint)
    entities = [entity for entity in edited if entity == entry.entity]
    return entities, entry.committed, entry.change.key


def _entries(
    log: ChangeLog, entity: str, selection: Selection, since: float, key: str, locations: set[str]
) -> Iterator[tuple[Entry, bool]]:
    """(change, whether it is selected).  Of one record, it reads only the pages that have a key of that."""
    spans = log.spans(entity, selection.key) if selection.key else []
    keys = {span.key for span in spans} | ({key} if key else set())
    named = log.entry(selection.change) if key else None
    for entry in log.entries(entity, since=since, mentioning=keys):
        change = entry.change
        if change.kind == "rename" and change.other_key in keys:
            keys.add(change.key)
        if change.kind != "vacate":  # its `rename` stands for both
            is_wanted = not spans or any(span.covers(change) for span in spans)
            is_side = named is not None and _are_one_transfer(named.change, change, locations)
            yield entry, is_wanted and (replace(selection, change="") if is_side else selection).matches(entry)


def _are_one_transfer(one: Change, other: Change, locations: set[str]) -> bool:
    """Whether one event has moved a record's stock at both locations.  Undoing half of that would change the total."""
    first, second = one.movement, other.movement
    if not (first and second and {first.field, second.field} <= locations) or first.is_count or second.is_count:
        return False
    is_same = (one.key, one.version, one.correlation) == (other.key, other.version, other.correlation)
    return is_same and one.system == other.system and (one.system != STORE or first.amount == -second.amount)


def _check_reach(store: State, log: ChangeLog, entities: list[str], selection: Selection) -> None:
    """An undo of only the later changes could restore values that the earlier ones had spoiled."""
    request = undo_log.request(store, selection.change) if selection.change else None
    since = selection.since or (request.time if request else math.inf)
    start, entity = max(((log.start(entity), entity) for entity in entities), default=(0, ""))
    if start and since <= start:
        earliest = instant(start + 0.001)
        raise Rejected(
            f"The change log of {entity} reaches back only to {earliest}, so earlier changes cannot be undone.",
            hint=f"To undo the later ones, select those since {earliest}. {RETENTION_HINT}",
        )


def execute(
    store: State,
    made: Plan,
    *,
    by: str,
    reason: str = "",
    wait: float = 60,
    progress: Callable[[Row], None] = lambda status: None,
) -> Row:
    """Queue a plan, and return its `status` after up to `wait` seconds.  A hub that is down acts on it later."""
    if made.is_empty:
        raise Rejected("There is nothing to undo.")
    id = undo_log.ID_PREFIX + state.digest(store.clock.unique_id())[:10]
    left = Counter(entity for entity, _ in made.parts())
    request = Request(store.clock.time(), by[:200], reason[:2000], made.selection.in_words(), left.total())
    store.rows.put(undo_log.REQUESTS + id, request)
    made.kept.add_revived()
    made.kept.queue(id)  # before the steps, so that a flow finds the rows of a record that it creates again
    for number, (entity, steps) in enumerate(made.parts()):
        left[entity] -= 1
        part = {"undo": id, "part": number, "entity": entity, "steps": steps, "renames": made.renames[entity]}
        queues.put(store, queues.MERGE, part | {"ends_entity": not left[entity]}, PART_STEPS)
    store.node.sync()

    def is_done() -> bool:
        progress(now := status(store, id))
        return bool(now["status"] == "done")

    deadline = store.clock.monotonic() + wait
    if wait_until(store.clock, is_done, deadline):
        wait_until(
            store.clock,
            lambda: not status(store, id)["rows_wait"],
            min(deadline, store.clock.monotonic() + ROWS_SECONDS),
        )
    return status(store, id)


def status(store: State, id: str) -> Row:
    """An undo that is `queued` or `done`, with what the hub has changed so far and has left alone beyond the plan.

    `put_back` counts kept rows, and `cascaded` those of their cascades.  `rows_wait` if some have yet to be put back.
    Those of restored records can do so after it is done, like the flows' writes.
    """
    request = undo_log.request(store, id) if is_key(id) else None
    if request is None:
        raise NotFound(f"There is no undo {id!r:.80}.")
    waiting = [job for job in jobs.waiting(store) if job.undo == id]
    outcome, rows = undo_log.outcome(store, id), jobs.outcome(store, id)
    is_done = outcome.parts >= request.parts and all(job.page.follows for job in waiting)
    outcome.counts.skipped += rows.skipped
    return {
        "id": id,
        "status": "done" if is_done else "queued",
        **asdict(request),
        "time": instant(request.time),
        "parts_done": outcome.parts,
        **asdict(outcome.counts),
        "put_back": rows.rows,
        "cascaded": rows.cascaded,
        "rows_wait": bool(waiting),
        "left_alone": [_skip_line(skipped) for skipped in (*outcome.skipped, *rows.listed)],
    }
