"""What a light client receives of one prefix of a bucket: a first copy, and then every object that changes.

Each object is read together with the client's receipt, so the client knows which of its own writes the value includes.

A position is "DIGEST~RESUME~SEEN". The feed continues after the token RESUME. Values are read later than that, and the
token SEEN covers them: a node that lacks part of it could not correct them, so it starts a new copy. So does one for
which DIGEST differs, because the client may then read other keys, or has another receipt.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from hashlib import blake2b
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakKeyDictionary

from crdtsync.clocks.hybrid import ms_of_stamp
from crdtsync.clocks.tokens import Clocks
from crdtsync.datatypes import ledger, lwwregister, uploads
from crdtsync.datatypes.registry import BY_NAME, TYPES
from crdtsync.errors import Closed, InvalidToken, TokenTooOld
from crdtsync.kernels import LATEST, row_dead, row_kind, row_latest
from crdtsync.node.positions import check_hand_backs
from crdtsync.node.watcher import Watcher, start_watcher
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.storage.feed.changes import KeyScan, size_of

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica

OBJECTS_MAX, PAGE_BYTES = 500, 256 * 1024  # a page ends after this many objects, or this size of their rows
ROWS_MAX = 10_000  # of one object, which is read under one hold of the store's lock
_incarnations: WeakKeyDictionary[LocalReplica, str] = WeakKeyDictionary()


class Part(NamedTuple):
    """An object within a record, or the object itself, that is not a plain value."""

    field: tuple[str, ...]
    type: str
    counted_ms: int | None


class Object(NamedTuple):
    """The state of an object. It includes the client's writes up to the number `applied`."""

    key: str
    type: str
    applied: int
    value: Any = None
    time_ms: int | None = None
    parts: tuple[Part, ...] = ()
    deleted: bool = False
    omitted: bool = False


class Page(NamedTuple):
    """`reset` is the reason if a new copy starts with this page, and `position` is None until that is complete.

    With `applied`, the client has caught up: every object includes its writes up to that number.
    """

    reset: str
    objects: list[Object]
    position: str | None
    applied: int | None


class Goal(NamedTuple):
    """After `changes` more changes, the client has everything that the node held when its receipt said `applied`."""

    changes: int
    applied: int


class Subscription:
    """One thread at a time may use it. Close it after use."""

    def __init__(
        self,
        local: LocalReplica,
        bucket: str,
        prefix: str,
        sender: bytes,
        position: str | None,
        wake: Callable[[], None],
    ) -> None:
        """`wake` is called, under the store's lock, when there is a change. Raises InvalidKey."""
        self._local, self._store, self._sender, self._wake = local, local.store, sender, wake
        self.bucket, self.prefix = keys.check_bucket(bucket), keys.check_prefix(prefix).decode()
        self._position = position  # the last one that the client was given
        self._digest = self._seen = ""
        self._watcher: Watcher | None = None
        self._copy: list[KeyScan] = []  # the unfinished scans of a copy, the next one last
        self._reset = ""
        self._goal: Goal | None = None
        self._applied: int | None = None  # as last reported
        self.busy = True  # whether `read` has more to do at once

    @property
    def caught_up(self) -> bool:
        """Whether the client has had a complete state from this subscription."""
        return self._applied is not None

    def wanted(self) -> Clocks:
        """Return the events that this node needs in order to continue from the client's position."""
        try:
            return self._local.sessions.clocks_of((self._position or "").rpartition("~")[2])
        except InvalidToken:
            return {}

    def read(self, prefixes: list[str], allows: Callable[[str], bool], refresh: bool) -> Page | None:
        """Return the next page, or None if there is nothing to say. With `refresh`, a newer position is worth a page.

        The client may read the keys under `prefixes` that `allows` accepts. Raises what a watcher raises.
        """
        try:
            self._follow(prefixes)
            objects = self._read_copy(allows) if self._copy else self._read_changes(allows)
        except TokenTooOld:
            self._start_copy("too_old", prefixes)
            objects = []
        assert self._watcher is not None
        applied = None
        if self._goal is not None and not self._goal.changes:
            applied, self._goal = self._goal.applied, None
            if applied < (self._applied or 0):  # a full resync has discarded writes
                self._start_copy("behind", prefixes)
                objects, applied = [], None
        self.busy = bool(self._copy) or self._watcher.ready or (applied is None and not self.caught_up)
        return self._page(objects, applied, refresh)

    def _page(self, objects: list[Object], applied: int | None, refresh: bool) -> Page | None:
        assert self._watcher is not None
        reset, self._reset = self._reset, ""
        if self._position is None and applied is None:
            return Page(reset, objects, None, None) if reset or objects else None
        news = bool(objects) or applied not in (None, self._applied)
        if not news and not refresh:
            return None
        if objects or self._position is None:
            self._seen = self._local.sessions.token([self.bucket])
        position = f"{self._digest}~{self._watcher.token}~{self._seen}"
        if not news and position == self._position:
            return None
        self._position = position
        self._applied = self._applied if applied is None else applied
        return Page(reset, objects, position, applied)

    # -- starting

    def _follow(self, prefixes: list[str]) -> None:
        """Start, or start again if the client may now read other keys. Raises TokenTooOld."""
        digest = blake2b(repr((self.bucket, prefixes, self._sender)).encode(), digest_size=8).hexdigest()
        if not self._store.identity.cluster():
            # Such a store writes as the same actor after a restore, so only this incarnation can trust its tokens.
            digest += _incarnations.setdefault(self._local, secrets.token_hex(8))
        changed, self._digest = digest != self._digest, digest
        if self._watcher is None:
            if reason := self._resume():
                self._start_copy(reason, prefixes)
        elif changed:
            self._start_copy("access", prefixes)

    def _resume(self) -> str:
        """Continue from the client's position. Return the reason if that is impossible. Raises TokenTooOld."""
        if self._position is None:
            return "new"
        digest, _, tokens = self._position.partition("~")
        resume, _, self._seen = tokens.partition("~")
        try:
            seen = self._local.sessions.clocks_of(self._seen)
            resumed = self._local.sessions.clocks_of(resume)
        except InvalidToken:
            return "foreign"
        if digest != self._digest:
            return "foreign" if digest[:16] == self._digest[:16] else "access"
        if not self._local.sessions.held(seen):
            return "behind"
        self._watch(resume)
        check_hand_backs(self._store, self.bucket, resumed.get(self.bucket, {}), seen.get(self.bucket))
        return ""

    def _start_copy(self, reason: str, prefixes: list[str]) -> None:
        """The watcher starts first, so it reports whatever changes during the copy."""
        self._watch(None)
        self._copy = [KeyScan(self._store, self.bucket, each.encode(), True, b"") for each in reversed(prefixes)]
        self._reset, self._position, self._goal, self._applied = reason, None, None, None

    def _watch(self, after: str | None) -> None:
        self.close()
        self._watcher = start_watcher(self._local, Watcher, self.bucket, self.prefix, after, False, True)
        self._watcher.wake = self._wake

    def close(self) -> None:
        """Stop watching."""
        if self._watcher is not None:
            self._watcher.wake = None
            self._watcher.close()

    # -- reading

    def _read_copy(self, allows: Callable[[str], bool]) -> list[Object]:
        scan, objects, size, taken = self._copy[-1], [], 0, 0
        if not scan.found:
            with self._store.lock:
                self._local.read(self.bucket)  # raises if the bucket has been dropped
                scan.fill()
        for head, _, _ in scan.found[:OBJECTS_MAX]:
            taken += 1
            if allows(keys.name_of(head).decode()):
                found, rows_size = self._read_object(head)
                objects += [] if found.deleted else [found]
                if (size := size + rows_size) > PAGE_BYTES:
                    break
        scan.advance(taken)
        if scan.done:
            self._copy.pop()
        return objects

    def _read_changes(self, allows: Callable[[str], bool]) -> list[Object]:
        watcher, objects, size = self._watcher, [], 0
        assert watcher is not None
        for _ in range(OBJECTS_MAX):
            self._goal = self._goal or self._next_goal(watcher)
            if size > PAGE_BYTES or (self._goal is not None and not self._goal.changes):
                break
            change = watcher.next(0)
            if change is None:
                break
            if self._goal is not None:
                self._goal = self._goal._replace(changes=self._goal.changes - 1)
            if allows(change.key):
                found, rows_size = self._read_object(change.key.encode() + b"\0" + BY_NAME[change.type].code)
                objects.append(found)
                size += rows_size
        if watcher.closed:
            raise Closed("The node has been closed.", hint="Continue at another node.")
        return objects

    def _next_goal(self, watcher: Watcher) -> Goal | None:
        """Return the present state as a goal. Waiting for an idle watcher instead could take forever."""
        with self._store.lock:
            rows, unread = self._local.read(self.bucket), watcher.count_unread()
            if unread is None or (rows is not None and rows.notified_clock is not None):
                return None
            receipt = None if rows is None else rows.get(uploads.RECEIPTS + self._sender)
            return Goal(unread, uploads.receipt_of(receipt).applied)

    def _read_object(self, head: bytes) -> tuple[Object, int]:
        """Return an object, and the size of its rows."""
        with self._store.lock:
            bucket = self._local.read(self.bucket)
            rows = [] if bucket is None else bucket.summarized(head, ROWS_MAX + 1)
            if bucket is not None and (len(rows) <= ROWS_MAX or bucket.deadlines.is_listed(head)):
                rows = bucket.deadlines.without_listed(head, rows)
            receipt = None if bucket is None else bucket.get(uploads.RECEIPTS + self._sender)
        info = TYPES[head[-1:]]
        found = Object(head[:-2].decode(), info.name, uploads.receipt_of(receipt).applied)
        if len(rows) > ROWS_MAX:
            return found._replace(omitted=True), size_of(rows)
        live = [row for row in rows if not row_dead(row[1])]
        if not live:
            return found._replace(deleted=True), 0
        stamps = [row_latest(image)[0] for _, image in rows if row_kind(image) == LATEST]
        time_ms = ms_of_stamp(max(stamps)) if stamps else None
        return found._replace(value=info.plain(live, len(head)), time_ms=time_ms, parts=_parts(live)), size_of(rows)


def _parts(rows: list[Row]) -> tuple[Part, ...]:
    parts = []
    for prefix, group in groupby(rows, lambda row: keys.object_prefix(row[0])):
        code = prefix[-1:]
        if code != lwwregister.CODE:
            count = ledger.Total([next(group)], len(prefix)).count if code == ledger.CODE else ledger.Count()
            counted_ms = None if count.at == ledger.NEVER else count.at // 1000
            parts.append(Part(keys.parse(prefix).fields, TYPES[code].name, counted_ms))
    return tuple(parts)
