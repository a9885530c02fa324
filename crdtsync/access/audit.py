"""The audit log of one node: queues entries, appends them to the node's chains, and reads those of the cluster.

An action's entry has its outcome, so it is written after the action. A note that the action has begun goes into the
write-ahead log before it. If a crash comes in between, that note becomes the entry.
"""

from __future__ import annotations

import heapq
import logging
import secrets
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count, islice
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import asdict, replace

from crdtsync.access import chain
from crdtsync.access.actions import AUDIT_BUCKET
from crdtsync.access.chain import ACTIONS, TRAFFIC, Entry, Head
from crdtsync.access.policy import LOCAL, Principal
from crdtsync.access.registry import TOKEN, WEB_TOKEN
from crdtsync.datatypes import lwwregister
from crdtsync.errors import CrdtsyncError
from crdtsync.rows import keys, values

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.rows.txn import Verb

log = logging.getLogger("crdtsync.audit")
RETENTION = {ACTIONS: 400 * 86_400, TRAFFIC: 30 * 86_400}  # seconds
ENTRIES_MAX = 50_000  # per chain
TRIM_STEP = 200  # entries removed at a time; more than BATCH, so that trimming keeps up
BATCH = 100  # entries per write
QUEUE_MAX = 10_000  # entries of each chain that wait to be written
TEXT_MAX = 400  # characters of a field
WINDOW = 60.0  # seconds over which repeated events are counted
END_USER_WINDOW = 3600.0  # likewise for end users, who are many
BURST = {"denied": 10, "ok": 1}  # repeated events per window that get their own entry, by outcome
KINDS_MAX = 1000  # kinds of repeated events that are counted separately
INTERVAL = 0.2  # seconds between two looks at the windows
RETRY_INTERVAL = 2.0  # likewise, while the store rejects writes
TAIL_MAX = 10_000
UNKNOWN = "The node stopped before it had recorded the outcome."
Kind = tuple[str, ...]


def timestamp(seconds: float) -> str:
    """Format a Unix time as in entries. These sort by time."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _text(text: str) -> str:
    """Bound a caller's text, and remove any token that was put there by mistake."""
    text = WEB_TOKEN.sub("(token)", TOKEN.sub("(token)", text[: 2 * TEXT_MAX]))
    return text[:TEXT_MAX].encode(errors="backslashreplace").decode()


class _Window:
    """The repeated events since a moment."""

    def __init__(self) -> None:
        self.ends = 0.0
        self.repeats: dict[Kind, list[Any]] = {}  # [events in this window, the last suppressed one's arguments]


class AuditLog:
    """Thread-safe. `record` and `count` never block; the other methods use the store."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._lock, self._writing = threading.Lock(), threading.Lock()
        self._queues: dict[str, list[Entry]] = {ACTIONS: [], TRAFFIC: []}
        self._dropped = 0
        self._users, self._end_users = _Window(), _Window()
        self._heads: dict[str, Head] = {}
        self._thread: threading.Thread | None = None
        self._failing = False
        self._queued = threading.Event()
        self._begun = f"{chain.BEGUN}{chain.chain_id(node.name, ACTIONS)}/"
        self._own_notes, self._numbers = f"{self._begun}{secrets.token_hex(8)}/", count()
        self._ended: dict[int, str] = {}  # by the identity of a queued entry, the note that it replaces
        self._has_recovered = node.config.is_edge  # which does not hold the bucket, and so has left no notes

    # -- recording

    def begin(self, who: Principal, action: str, target: str = "") -> str:
        """Note an action before it runs. Return the note's key, for `record` or `cancel`."""
        if who.login is not None:
            return ""
        key, entry = f"{self._own_notes}{next(self._numbers)}", self._entry(who, action, target, "requested", UNKNOWN)
        self._write_note(lwwregister.SET, key, values.encode(msgspec.json.encode(entry).decode()))
        return key

    def cancel(self, begun: str) -> None:
        """Remove the note of an action that has not run after all."""
        if begun:
            self._write_note(lwwregister.CLEAR, begun, None)

    def _write_note(self, verb: Verb, key: str, payload: bytes | None) -> None:
        """It does not wait for the disk: whatever makes the action's write durable covers the note too."""
        write = verb, keys.top(key, lwwregister.CODE), payload
        with suppress(CrdtsyncError):  # an operator must be able to repair a node whose disk is full
            self._node.local.apply_batch(AUDIT_BUCKET, [write], wait=False)

    def record(
        self, who: Principal, action: str, target: str = "", outcome: str = "ok", detail: str = "", begun: str = ""
    ) -> None:
        """Queue an entry. No argument may contain a stored value or a secret. `begun` is from `begin`.

        What an end user does is counted instead, so that they cannot push administrative entries out of retention.
        """
        if who.login is not None:
            self.count(who, action, target, outcome, detail=detail)
            return
        with self._lock:
            self._queue(self._entry(who, action, target, outcome, detail), begun)

    def count(self, who: Principal, action: str, target: str, outcome: str, group: str = "", detail: str = "") -> None:
        """Record a frequent event.

        Events with the same principal, action, outcome and `group` are alike. The first few in a window are recorded,
        and one more entry at its end has the number of the others.
        """
        kind: Kind = (outcome, who.name, who.token_id, action, group)
        window, seconds = (self._users, WINDOW) if who.login is None else (self._end_users, END_USER_WINDOW)
        with self._lock:
            if not window.repeats:
                window.ends = time.monotonic() + seconds
            if kind not in window.repeats and len(window.repeats) >= KINDS_MAX:
                kind, who, action, target, detail = (outcome,), Principal("(various)", "none"), "other", "", ""
            repeats = window.repeats.setdefault(kind, [0, None])
            repeats[0] += 1
            if repeats[0] > BURST.get(outcome, 1):
                repeats[1] = who, action, target, outcome, detail
            else:
                self._queue(replace(self._entry(who, action, target, outcome, detail), chain=TRAFFIC))

    def _entry(self, who: Principal, action: str, target: str, outcome: str, detail: str) -> Entry:
        return Entry(
            time=timestamp(time.time()), node=self._node.name, user=_text(who.name), address=_text(who.address),
            via=f"{who.via} {who.token_id}".strip(), action=action, target=_text(target), outcome=outcome,
            detail=_text(detail),
        )  # fmt: skip

    def _queue(self, entry: Entry, begun: str = "") -> None:
        if len(self._queues[entry.chain]) < QUEUE_MAX:
            self._queues[entry.chain].append(entry)
            if begun:
                self._ended[id(entry)] = begun
            self._queued.set()
        else:
            self._dropped += entry.count
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="crdtsync-audit", daemon=True)
            self._thread.start()

    def _end_window(self, window: _Window) -> None:
        for kind, (events, last) in window.repeats.items():
            if last is not None:
                self._queue(replace(self._entry(*last), chain=TRAFFIC, count=events - BURST.get(kind[0], 1)))
        window.repeats.clear()

    # -- writing

    def _run(self) -> None:
        while True:
            if self._failing:
                time.sleep(RETRY_INTERVAL)
            else:
                self._queued.wait(INTERVAL)
            self._queued.clear()
            self.flush()
            with self._lock:
                if self._node.closed or not (
                    self._users.repeats or self._end_users.repeats or any(self._queues.values())
                ):
                    self._thread = None
                    return

    @property
    def is_behind(self) -> bool:
        """Whether a response has to wait for `flush`."""
        return not self._failing and any(self._queues.values())

    def flush(self, counts: bool = False) -> None:
        """Write the queued entries to disk; with `counts`, also the counts of the open windows, as before closing.

        If the store rejects the write, the entries stay queued, or go to the process log if the node is closing.
        """
        with self._writing:
            with self._lock:
                for window in (self._users, self._end_users):
                    if counts or time.monotonic() >= window.ends:
                        self._end_window(window)
                if self._dropped and len(self._queues[ACTIONS]) < QUEUE_MAX:
                    lost = self._entry(LOCAL, "audit.overflow", "", "failed", "Entries were lost: the queue was full.")
                    self._queue(replace(lost, count=self._dropped))
                    self._dropped = 0
            try:
                self._recover()
                for kind, queue in self._queues.items():
                    for _ in range(0, len(queue), BATCH):
                        entries = queue[:BATCH]
                        self._append(kind, entries)
                        del queue[: len(entries)]
                        self._trim_all(kind)
                self._failing = False
            except CrdtsyncError as error:
                self._failed(error)

    def _recover(self) -> None:
        """Queue the notes that an earlier start of the node has left."""
        if self._has_recovered:
            return
        notes = list(self._node.bucket(AUDIT_BUCKET).items(self._begun))
        with self._lock:
            for item in notes:
                if not item.key.startswith(self._own_notes) and (entry := chain.decode(item.value, Entry)):
                    self._queue(entry, item.key)
        self._has_recovered = True

    def _failed(self, error: CrdtsyncError) -> None:
        if self._node.closed or self._node.state in ("leaving", "left"):
            for queue in self._queues.values():
                while queue:
                    log.warning("not stored in the audit log: %s", msgspec.json.encode(queue.pop(0)).decode())
        elif not self._failing:
            log.warning("Cannot write the audit log; its entries stay queued: %s", error.message)
        self._failing = True

    def _append(self, kind: str, entries: list[Entry]) -> None:
        bucket, name = self._node.bucket(AUDIT_BUCKET), self._node.name
        own = chain.chain_id(name, kind)
        # The head in memory keeps a truncation visible even if the stored head was moved back as well.
        known = (self._heads.get(kind), chain.head_of(bucket, own), Head(name, kind))
        head = max((each for each in known if each is not None), key=lambda each: each.seq)
        lines = []
        with bucket.batch(sync=kind == ACTIONS):
            for queued in entries:
                entry = replace(queued, seq=head.seq + 1, previous=head.hash)
                entry = replace(entry, hash=entry.digest())
                head = Head(name, kind, entry.seq, entry.hash)
                lines.append(msgspec.json.encode(entry).decode())
                bucket.lwwregister(chain.key_of(entry)).set(lines[-1])
                if begun := self._ended.get(id(queued)):
                    bucket.lwwregister(begun).clear()
            bucket.lwwregister(chain.HEADS + own).set(msgspec.json.encode(head).decode())
        self._heads[kind] = head
        for queued in entries:
            self._ended.pop(id(queued), None)
        for line in lines:
            log.info("%s", line)

    def _trim_all(self, kind: str) -> None:
        """Apply retention to this node's chain, and to those of former members."""
        bucket = self._node.bucket(AUDIT_BUCKET)
        others = {name for name, member in self._node.members().items() if member["state"] == "member"}
        for item in list(bucket.items(chain.HEADS)):
            head = chain.decode(item.value, Head)
            if head and head.chain == kind and (head.node == self._node.name or head.node not in others):
                self._trim(head)

    def _trim(self, head: Head) -> None:
        bucket, name = self._node.bucket(AUDIT_BUCKET), chain.chain_id(head.node, head.chain)
        start = through = chain.trimmed_through(bucket, name)
        oldest, expired = timestamp(time.time() - RETENTION[head.chain]), []
        for seq in range(start + 1, min(start + TRIM_STEP, head.seq) + 1):
            items = list(bucket.items(chain.position_key(name, seq)))
            entries = [chain.decode(item.value, Entry) for item in items]
            if seq > head.seq - ENTRIES_MAX and any(entry and entry.time >= oldest for entry in entries):
                break
            if entries or seq <= head.seq - ENTRIES_MAX:  # a gap stays visible until an entry after it expires
                expired += [item.key for item in items]
                through = seq
        if through > start:
            with bucket.batch():
                for key in expired:
                    bucket.delete(key)
                bucket.orset(chain.TRIMMED + name).discard(start)
                bucket.orset(chain.TRIMMED + name).add(through)

    # -- reading

    def tail(
        self,
        limit: int = 50,
        *,
        user: str = "",
        action: str = "",
        outcome: str = "",
        target: str = "",
        since: float = 0,
    ) -> list[dict[str, Any]]:
        """Return the cluster's last `limit` matching entries, oldest first.

        `action` matches a prefix and `target` a substring. `since` is a Unix time.
        """
        self.flush()
        bucket, oldest = self._node.bucket(AUDIT_BUCKET), timestamp(since)

        def matching(name: str) -> Iterable[Entry]:
            for _, entry in chain.stored(bucket, name):
                if entry is None or entry.time < oldest or user not in ("", entry.user):
                    continue
                if entry.action.startswith(action) and outcome in ("", entry.outcome) and target in entry.target:
                    yield entry

        newest = heapq.merge(*map(matching, chain.chain_ids(bucket)), key=lambda entry: entry.time, reverse=True)
        return [asdict(entry) for entry in islice(newest, max(0, min(limit, TAIL_MAX)))][::-1]

    def verify(self, anchors: Iterable[Head] = ()) -> list[dict[str, Any]]:
        """Check this replica's copy of every chain; see `chain.verify`."""
        self.flush()
        return chain.verify(self._node.bucket(AUDIT_BUCKET), anchors)
