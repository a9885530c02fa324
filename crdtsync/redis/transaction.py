"""A Keyspace that also writes, within one transaction of the store. Its reads see its writes.

The usual writes put their rows directly. Those to a key with a deadline go through the store's rules for expiry.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar, cast

from crdtsync.datatypes import decimalcounter, expiry, gset, large_strings, lwwregister, pncounter
from crdtsync.datatypes.removal import DELETE, remove_some
from crdtsync.errors import BatchTooLarge, CounterOverflow, CrdtsyncError, NotDurable, ValueTooLarge
from crdtsync.kernels import cell_add, latest_set, presence_add, row_dead, row_latest, value_pack
from crdtsync.redis import names
from crdtsync.redis._native import Shortcuts
from crdtsync.redis.database import Database
from crdtsync.redis.keyspace import SET, TILDE, Keyspace
from crdtsync.redis.limits import REMOVED_AT_ONCE, REQUEST_BYTES_MAX, SCRIPT_MEMORY_MAX
from crdtsync.redis.removals import LargeRemoval, remove_in_batches, tombstones_beyond
from crdtsync.redis.text import untyped
from crdtsync.rows import values
from crdtsync.rows.keys import AFTER_SYSTEM, Place, name_of, place_of
from crdtsync.rows.txn import BoundedTxn, Verb, first_live, remove_below, remove_if_live

if TYPE_CHECKING:
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.txn import Txn

T = TypeVar("T")
ROW_BYTES_MIN = 8  # that a row takes in a batch, beyond its key
SET_KEEPING_DEADLINE = lwwregister.SET._replace(replaces=False)


class Transaction(Keyspace):
    """A command gets the head of a key from `key_to_write` before it changes anything in it."""

    def __init__(self, database: Database, bucket: Bucket | None, txn: Txn) -> None:
        super().__init__(database, bucket)
        self._txn, self.get, self.scan = txn, txn.get, txn.scan
        self._value_max = database.value_max
        self._own_cell = pncounter.CODE + txn.actor.to_bytes(4, "big")
        self._stamp = txn.stamp(0)  # the earliest that a register can get
        self._counted: set[bytes] = set()  # the heads in which it has written a counter
        self._timed: set[bytes] = set()  # the heads from `key_to_write` that contain a deadline
        self.claimed: set[bytes] = set()  # the heads that `locks.claim` has written
        self.tested: set[bytes] = set()  # the keys that the running script has read, or that the client has watched
        self.is_conditional = False  # it has run a script, or the EXEC of a client that watches keys
        self._script_events = 0  # of a script that was the first to write, and has outgrown a batch
        self._large = 0  # bytes of the large strings that it has written
        self._marked = 0  # the events that `_mark_written` has seen
        self._measured = self._size = 0  # the events that `check_size` has seen, and the bytes of their rows
        self._measured_rows = self._batch_bytes_min = 0  # the distinct rows, and the bytes of the live ones

    def _new_shortcuts(self, entity_of: Callable[[Keyspace, bytes], bytes | None]) -> Shortcuts:
        return Shortcuts(self, self._bucket, self._txn, entity_of)

    @cached_property
    def bounded(self) -> BoundedTxn:
        """The transaction for the store's own operations, which may write many rows and ask for the time."""
        return self._bounded_to(self.database.batch_max)

    def _bounded_to(self, bytes_max: int) -> BoundedTxn:
        bounded, now_us = BoundedTxn(self._txn, bytes_max), self.now_ms * 1000
        bounded.now_us = lambda: now_us
        return bounded

    # -- scripts

    def begin_script(self, is_first: bool) -> None:
        """A script that `is_first` to write may remove more than one batch can hold."""
        self.is_conditional = True
        if is_first:
            self.bounded = self._bounded_to(SCRIPT_MEMORY_MAX + self.database.batch_max)

    def end_script(self, was_first: bool) -> None:
        self.tested.clear()
        if was_first and self.bounded.used > self.database.batch_max:
            self._script_events = len(self._txn.keys)

    def has_only_a_large_script(self) -> bool:
        return 0 < self._script_events == len(self._txn.keys)

    # -- names

    def key_to_write(self, key: bytes, spares_fields: bool = False) -> bytes:
        """Return the head of a key, after removing what has expired in it. Raises InvalidKey and Overloaded.

        With `spares_fields`, expired fields stay hidden until `field_to_write`. Another node may have renewed them.
        """
        if key.isascii() and 0 < len(key) <= self._name_max and 0 not in key and key[0] != TILDE:
            head = key + b"\0"
        else:
            head = self._noted(names.key_name(key, self._name_max) + b"\0", key)
        if self._expiring or self._timed:
            self._settle_key(head, spares_fields)
        return head

    def key_to_change(self, key: bytes) -> bytes:
        """Like `key_to_write`, for a command that does nothing to an absent key. An expired key then keeps its rows.

        Another node may have renewed it.
        """
        if self._any_expired and (head := self.key(key)) in self._expired:
            return head
        return self.key_to_write(key, spares_fields=True)

    def key_to_delete(self, key: bytes) -> bytes:
        """Like `key_to_write`, before `remove`. That takes the expired rows too, as a deletion of the present."""
        head, self._expired = self.key(key), ()
        if head[:-1].decode() in self._expiring:
            self._timed.add(head)
        return head

    def field_to_write(self, head: bytes, field: bytes) -> bytes:
        """Like `key_to_write`, for a field of that key."""
        scope = self.field(head, field)
        if not scope.isascii():
            self._noted(scope, field)
        if head in self._timed:
            expiry.settle(self.bounded, _everything_in(scope), will_write=True)
            if self._expired:
                self._settle_expired_within(scope)
        return scope

    def _noted(self, scope: bytes, original: bytes) -> bytes:
        if names.is_long(scope[:-1]):
            self._long_names[scope] = original
        return scope

    def _settle_key(self, head: bytes, spares_fields: bool = False) -> None:
        self._expired = ()
        if head in self._timed or head[:-1].decode() in self._expiring:
            self._timed.add(head)
            if head in self._long_names:
                self._drop_unused_name(head)  # or the key would not count as empty
            expiry.settle(self.bounded, _everything_in(head), will_write=True)
            if self._any_expired:
                self._expired = self._expired_in(head)
                if not spares_fields:
                    self._settle_expired_within(head)

    def _settle_expired_within(self, prefix: bytes) -> None:
        within = [scope for scope in self._expired if scope.startswith(prefix) and scope != prefix]
        self._expired = tuple(scope for scope in self._expired if not scope.startswith(prefix))
        for scope in within:
            if self.deadline(scope) is not None:
                expiry.settle(self.bounded, _everything_in(scope))

    def finish(self) -> None:
        """Write the name rows of the long names that were written, or remove them with their data. Call it last."""
        self._expired = ()
        written = sorted(self._txn.keys) if self._long_names else []
        for scope in self._long_names:
            at = bisect_left(written, scope)
            if at < len(written) and written[at].startswith(scope) and not self._drop_unused_name(scope):
                self.add_row(self._name_row(scope))  # each time, to survive a concurrent deletion as the write does

    def _name_row(self, scope: bytes) -> bytes:
        return scope + gset.CODE + values.encode(self._long_names[scope])

    def _drop_unused_name(self, scope: bytes) -> bool:
        if is_unused := not self.exists(scope):
            remove_if_live(self._txn, self._name_row(scope))
        return is_unused

    # -- values

    def encode(self, value: Any) -> bytes:
        """Return a value's payload. Raises ValueTooLarge or InvalidValue."""
        if payload := value_pack(value, self._value_max):
            return payload
        most = large_strings.payload_bytes_max(self._value_max) if type(value) in (str, bytes) else self._value_max
        return values.encode(value, self.database.depth_max, most)

    def encode_text(self, data: bytes) -> bytes:
        """Return the payload of `text.untyped(data)`."""
        self.check_length(len(data))
        return self.encode(untyped(data))

    def check_length(self, length: int) -> None:
        """Raise ValueTooLarge unless a string may have so many bytes."""
        if length > self.database.string_max:
            raise ValueTooLarge(f"The value would have {length:,} bytes; the limit is {self.database.string_max:,}.")

    # -- writing

    @property
    def rows_written(self) -> int:
        return len(self._txn.rows)

    def check_size(self) -> None:
        """Raise BatchTooLarge before a script fills the memory with rows. The commit checks the exact limit."""
        txn = self._txn
        for rowkey in txn.keys[self._measured :]:
            self._size += len(rowkey) + len(txn.rows[rowkey] or b"")
        for rowkey in islice(reversed(txn.rows), len(txn.rows) - self._measured_rows):
            if (image := txn.rows[rowkey]) and len(image) < self._value_max and not row_dead(image):
                self._batch_bytes_min += len(rowkey) + len(image)
        self._measured, self._measured_rows = len(txn.keys), len(txn.rows)
        if max(self._size - SCRIPT_MEMORY_MAX, self._batch_bytes_min) > self.database.batch_max:
            hint = "Do less in one script, or raise cluster.batch_bytes_max."
            raise BatchTooLarge(f"A script writes over {self.database.batch_max:,} bytes of rows.", hint=hint)

    def prepare_rows(self, prefix: bytes, tails: Iterable[bytes]) -> list[bytes]:
        """Read in bulk the rows that a command is about to write, and return the `tails` of their keys as a list.

        Raises BatchTooLarge as soon as they cannot fit, so that such a command does not hold the others for long.
        """
        found, room = [], self.database.batch_max
        for tail in tails:
            found.append(tail)
            if (room := room - len(prefix) - len(tail) - ROW_BYTES_MIN) < 0:
                message = f"The command would write over {self.database.batch_max:,} bytes of rows."
                raise BatchTooLarge(message, hint="Copy the members in parts, or raise cluster.batch_bytes_max.")
        self._txn.preload([prefix + tail for tail in found])
        return found

    def set_register(self, scope: bytes, payload: bytes, keeps_deadline: bool = False) -> None:
        """Write the register of a key or field."""
        if len(payload) > self._value_max:  # the store's limit for a batch leaves it out
            self._large += len(payload)
            if self._large > REQUEST_BYTES_MAX:
                raise BatchTooLarge(f"The large values of a batch may have {REQUEST_BYTES_MAX:,} bytes.", hint="")
        rowkey = scope + lwwregister.CODE
        if self._timed and name_of(scope) + b"\0" in self._timed:
            verb = SET_KEEPING_DEADLINE if keeps_deadline else lwwregister.SET
            expiry.run(verb, self._txn, place_of(rowkey), payload)
            return
        txn = self._txn
        image = txn.get(rowkey)
        actor, seq = txn.next_event()
        txn.put(rowkey, latest_set(image, actor, seq, self._stamp_after(image), payload))

    def set_register_at(self, head: bytes, stamp: int, payload: bytes | None) -> None:
        """Write a key's register with a timestamp that is later than its present one. A value ends the deadline."""
        txn, rowkey = self._txn, head + lwwregister.CODE
        if payload is not None and head in self._timed:
            remove_if_live(txn, expiry.HEAD + head)
        actor, seq = txn.next_event()
        txn.put(rowkey, latest_set(txn.get(rowkey), actor, seq, stamp, payload))

    def _stamp_after(self, image: bytes | None) -> int:
        """Return the timestamp of a write that replaces this row of a register."""
        if image is None or (replaced := row_latest(image)[0]) < self._stamp:
            return self._stamp
        return self._txn.stamp(replaced)

    def add_to_counter(self, scope: bytes, step: int) -> None:
        """Add to the counter of a key or field. A step of 0 creates it. Raises CounterOverflow."""
        txn, rowkey = self._txn, scope + self._own_cell
        self._counted.add(scope[: scope.index(0) + 1])
        actor, seq = txn.next_event()
        try:
            image = cell_add(txn.get(rowkey), actor, seq, step if step > 0 else 0, -step if step < 0 else 0)
        except OverflowError:
            raise CounterOverflow("This node's increments or decrements of the counter would pass 2^63 - 1.") from None
        txn.put(rowkey, image)

    def add_fraction(self, scope: bytes, amount: Decimal) -> None:
        """Add to the decimal counter of a key or field. Raises CounterOverflow."""
        self._counted.add(scope[: scope.index(0) + 1])
        decimalcounter.add_to_cells(self._txn, scope + decimalcounter.CODE + decimalcounter.CELLS, amount)

    def add_row(self, rowkey: bytes) -> bool:
        """Add a member to a set, even if it is there, so as to win over a concurrent removal. True if it is new."""
        txn = self._txn
        image = txn.get(rowkey)
        actor, seq = txn.next_event()
        txn.put(rowkey, presence_add(image, actor, seq))
        return image is None or row_dead(image)

    def remove_row(self, rowkey: bytes) -> None:
        """Remove a member from a set."""
        remove_if_live(self.bounded, rowkey)

    def remove(self, prefix: bytes) -> None:
        """Remove a key, a field or an object, with the deadlines in it. Raises BatchTooLarge."""
        self._run(DELETE, _everything_in(prefix), None)

    def invalidate(self, scope: bytes) -> None:
        """Make the deletion of an empty key or field win over earlier SETs of it that have not arrived yet."""
        rowkey = scope + lwwregister.CODE
        if self.is_shared and ((image := self.get(rowkey)) is None or row_latest(image)[0] < self._stamp):
            actor, seq = self._txn.next_event()
            self._txn.put(rowkey, latest_set(image, actor, seq, self._stamp, None))

    @cached_property
    def is_shared(self) -> bool:
        return self.database.is_shared()

    def run(self, verb: Verb, prefix: bytes, argument: Any) -> None:
        """Run one of the store's operations on the object with this prefix."""
        self._run(verb, place_of(prefix), argument)

    def _run(self, verb: Verb, place: Place, argument: Any) -> None:
        if self._timed and name_of(place.prefix) + b"\0" in self._timed:
            expiry.run(verb, self.bounded, place, argument)
        else:
            verb.run(self.bounded, place, argument)

    def set_deadline(self, head: bytes, at_ms: int | None) -> None:
        """Set an existing key's deadline, in ms since 1970. None clears it, and a past time removes the key."""
        if at_ms is None:
            expiry.persist(self._txn, head)
        elif at_ms <= self.now_ms:
            self.remove(head)
        else:
            expiry.put_deadline(self._txn, head, at_ms * 1000)
            self._timed.add(head)

    def remove_some(self, prefix: bytes, cursor: bytes | None) -> bytes | None:
        """Run one step of removing a key, or with an empty prefix all keys. Returns the next cursor, or None."""
        written = len(self._txn.keys)
        cursor = remove_some(self.bounded, prefix, cursor if prefix else cursor or AFTER_SYSTEM)
        if prefix:
            if cursor is None:
                remove_below(self.bounded, expiry.HEAD + prefix)
            return cursor
        for name in {name_of(rowkey) for rowkey in self._txn.keys[written:]}:
            head = name + b"\0"
            is_timed = head in self._timed or name.decode() in self._expiring
            # Looking after the cursor first saves reading the tombstones of a large key again in each step.
            if is_timed and not (first_live(self._txn, head, cursor or b"") or first_live(self._txn, head)):
                self._settle_key(head)  # which removes its deadline
        return cursor

    def check_removal(self, count: int) -> None:
        """Raise BatchTooLarge if the command can remove so many rows in steps, between which others are served."""
        if self.is_divisible and count > REMOVED_AT_ONCE:
            raise BatchTooLarge(f"A command removes over {REMOVED_AT_ONCE:,} rows.")

    def _mark_written(self) -> int:
        self.database.indexes.note(self._txn.keys[self._marked :])
        self._marked = len(self._txn.keys)
        return self._marked

    def close(self) -> None:
        if self._marked:  # an index has read these rows, which may never be committed
            self.database.indexes.note(self._txn.keys[: self._marked])
        super().close()

    def _is_plain_hash(self, head: bytes) -> bool:
        return head not in self._counted and super()._is_plain_hash(head)

    def _large_set_size(self, head: bytes) -> int:
        txn, prefix = self._txn, head + SET
        changed = (rowkey for rowkey in txn.rows if rowkey.startswith(prefix))
        stored = 0 if self._bucket is None else self.database.stored_set_size(head)
        return stored + sum(_is_live(txn.rows[rowkey]) - _is_live(txn.before[rowkey]) for rowkey in changed)


def write(database: Database, work: Callable[[Transaction], T]) -> T:
    """Run work atomically. Raises NotDurable if it has taken effect, and any other error only if it has not."""
    local, is_committed = database.local, False
    if local.start_gate.is_closed:
        local.start_gate.wait()

    def note_commit(txn: Txn) -> None:
        nonlocal is_committed
        is_committed = True

    def run(txn: Txn) -> T:
        local.check_membership()
        txn.on_commit = note_commit
        transaction = Transaction(database, local.store.buckets.get(database.name), txn)
        try:
            result = work(transaction)
            is_divisible = transaction.has_only_a_large_script()
            transaction.finish()
            if local.validators.is_active:
                local.runner(database.name).validate(txn)
            if transaction.is_conditional:
                local.locks.overtake(database.name, txn.keys)
            if is_divisible and (tombstones := tombstones_beyond(txn, database.batch_max)):
                raise LargeRemoval(result, tombstones)
        finally:
            transaction.close()
        return result

    try:
        return local.change(database.name, run)
    except LargeRemoval as removal:
        remove_in_batches(database, removal.tombstones)
        return cast(T, removal.result)
    except Exception as error:
        if not is_committed:
            raise
        message = error.message if isinstance(error, CrdtsyncError) else f"The write ended with {error!r}."
        raise NotDurable(message, hint="Check the disk and restart the node.") from error


def _is_live(image: bytes | None) -> bool:
    return image is not None and not row_dead(image)


def _everything_in(prefix: bytes) -> Place:
    return Place(name_of(prefix).decode(), (), b"", prefix, ())
