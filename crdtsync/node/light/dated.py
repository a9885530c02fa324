"""Runs the operations of an uploaded write as of the time at which it was made.

Registers get that time as their timestamp, so two nodes that apply the same write agree, and an old write loses to a
newer one. An operation is *superseded*, and skipped, if it would replace a newer register or revive a record or field
whose deletion is newer.

RULE: a register is never written below a collected tombstone of its row, which another node may still hold. Where the
deletion log cannot rule one out, the timestamp is lifted, and still says when the write was made. One that only follows
the stored timestamp is *raised*. The receipt lists those times, because the sender's later writes must still replace
such a register.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import TYPE_CHECKING, Any, cast

from crdtsync.clocks.hybrid import LIFTED, lifted, ms_of_stamp, stamp_of_ms, written_ms
from crdtsync.datatypes import expiry, ledger, lwwregister, pncounter, races
from crdtsync.datatypes.registry import DELETE, RECORDS
from crdtsync.datatypes.uploads import RAISED_MAX, Dot, Receipt, Step
from crdtsync.kernels import LATEST, PRESENCE, VALUES, row_dead, row_kind, row_latest
from crdtsync.rows import times, values
from crdtsync.rows.keys import MAP, SYSTEM, Place
from crdtsync.rows.txn import BoundedTxn, Txn, Verb, arguments_of, first_live, put_value, rows_below, siblings

if TYPE_CHECKING:
    from crdtsync.handles.base import Operation
    from crdtsync.node.light.collected import CollectedDeletions
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn as StoreTxn

STAMPS_PER_US = 32  # a timestamp's counter orders a sender's writes within one millisecond, and stays below LIFTED
REGISTER_WRITES = (lwwregister.SET, RECORDS.assign, RECORDS.ensure)
CLAMPED_REVISION = -(2**62)


class DatedTxn:
    """A transaction with a given time. It notes the effects that a duplicate would repeat."""

    def __init__(self, txn: Txn, at_us: int, raised_ms: list[int]) -> None:
        self._txn = txn
        self.dated = stamp_of_ms(at_us // 1000) + at_us % 1000 * STAMPS_PER_US + 1
        self.least = 0  # timestamps are raised to this
        self.raised_ms = set(raised_ms)
        self.dots: dict[bytes, int] = {}  # row key -> the event that made it live
        self.seq = 0  # of the last event

    def is_newer(self, stamp: int) -> bool:
        """Return whether a stored timestamp is that of a later write."""
        if stamp & LIFTED:  # its time is rounded up, by at most a 512th of its age
            written = written_ms(stamp)
            return written - (ms_of_stamp(stamp) - written) // 512 > ms_of_stamp(self.dated)
        return stamp >= self.dated + STAMPS_PER_US and ms_of_stamp(stamp) not in self.raised_ms

    def stamp(self, after: int) -> int:
        stamp = max(self.dated, self.least, after + 1)
        if stamp < self.dated + STAMPS_PER_US:
            return stamp
        if stamp == self.least or after & LIFTED:
            stamp = lifted(self.dated, stamp - 1)
        else:
            self.raised_ms.add(ms_of_stamp(stamp))
        self._txn.stamp(stamp - 1)  # raises if timestamps are exhausted
        return stamp

    def next_event(self) -> tuple[int, int]:
        actor, self.seq = self._txn.next_event()
        return actor, self.seq

    def put(self, rowkey: bytes, image: bytes) -> None:
        self._txn.put(rowkey, image)
        if row_kind(image) in (PRESENCE, VALUES) and not row_dead(image) and not rowkey.startswith(SYSTEM):
            self.dots[rowkey] = self.seq

    def __getattr__(self, name: str) -> Any:
        return getattr(self._txn, name)


class DatedWrite:
    """One uploaded write within its transaction."""

    def __init__(
        self,
        local: LocalReplica,
        bucket: str,
        txn: StoreTxn,
        time_ms: int,
        receipt: Receipt,
        collected: CollectedDeletions,
    ) -> None:
        self._local, self._bucket, self._collected = local, bucket, collected
        self._now_us = txn.now_us()
        self._clamped = time_ms * 1000 > self._now_us  # it then counts as made now, and nothing stored is newer
        self.at_us = max(min(time_ms * 1000, self._now_us), receipt.dated_us + 1)
        self._undated = BoundedTxn(txn, local.batch_bytes_max)
        self._dated = DatedTxn(self._undated, self.at_us, receipt.raised_ms)
        self._txn = cast(Txn, self._dated)
        self._stamp_floor = txn.stamping()[1]
        self.steps: list[Step] = []

    @property
    def dots(self) -> list[Dot]:
        """The set elements and ledger rows that the write has made live."""
        return [Dot(rowkey, seq) for rowkey, seq in self._dated.dots.items()]

    @property
    def raised_ms(self) -> list[int]:
        """The sender's raised times, including those of this write."""
        return sorted(self._dated.raised_ms)[-RAISED_MAX:]

    def run(self, operation: Operation, existing: Container[tuple[str, ...]]) -> bool:
        """Run an operation, and return False if it is superseded. Raises NotLoaded, and what the operation raises.

        It sets a register, deletes, adds to a counter or set, discards from a set, or posts or counts in a ledger.
        `existing` are keys and fields that the sender's copy had, each as a key followed by field names.
        """
        verb, place, argument = operation
        if not self._clamped and self._is_superseded(verb, place, existing):
            if verb in (lwwregister.SET, RECORDS.assign) and races.is_hubs_field(self._undated.get, place.prefix):
                races.note(self._undated, place.name, [races.Write(place.fields, self.at_us // 1000, argument)])
            return False
        self._dated.least = self._least_stamp(place) if verb in REGISTER_WRITES else 0
        runner = self._local.runner(self._bucket)
        if verb is ledger.POST:
            verb = verb._replace(run=self._post)
        elif verb is ledger.COUNT:
            verb = verb._replace(run=self._count)
        before = self._txn.get(place.prefix) if verb is RECORDS.assign else None
        runner.run(verb, place, argument, self._txn)
        if before is not None and not row_dead(before) and self._txn.get(place.prefix) == before:
            # The field has the value already. It needs the time too, or an edit from in between would replace it.
            runner.run(lwwregister.SET._replace(replaces=False), place, argument, self._txn)
        if verb is pncounter.ADD:
            self.steps.append(Step(place.prefix, argument, self._dated.seq))
        return True

    # -- newer writes

    def _is_superseded(self, verb: Verb, place: Place, existing: Container[tuple[str, ...]]) -> bool:
        if verb is DELETE:
            return any(map(self._dated.is_newer, self._stamps_under(place.prefix)))
        scopes = expiry.scopes_around(place.prefix)
        had = [scope for depth, scope in enumerate(scopes) if (place.name, *place.fields[:depth]) in existing]
        if had and place.fields and self._is_forgotten() and first_live(self._txn, scopes[0]) is None:
            return True
        if any(self._was_deleted_later(scope) for scope in scopes):
            return True
        if verb not in REGISTER_WRITES:
            return False
        if any(map(self._may_be_deleted_later, had)):
            return True
        replaced = [scope + lwwregister.CODE for scope in scopes]
        if verb is RECORDS.assign:
            replaced.append(scopes[-1] + MAP)
        return any(
            self._dated.is_newer(stamp) for prefix in replaced for stamp in self._stamps_under(prefix, live=True)
        )

    def _is_forgotten(self) -> bool:
        """Return whether the write is older than the deletions that the log keeps."""
        return self.at_us < self._now_us - self._local.config.feed_retention * 1_000_000

    def _was_deleted_later(self, scope: bytes) -> bool:
        """Return whether a key or field is empty, and one of its registers was deleted after this write."""
        if first_live(self._txn, scope) is not None:
            return False
        collected = map(stamp_of_ms, self._collected_times(scope))
        return any(map(self._dated.is_newer, [*self._stamps_under(scope), *collected]))

    def _may_be_deleted_later(self, scope: bytes) -> bool:
        """Return whether a key or field is gone without a trace, and the log lacks deletions since this write."""
        if self._dated.dated > self._stamp_floor or self.at_us // 1000 > self._unknown_ms():
            return False
        return not self._txn.scan(scope, b"", 1) and not self._collected_times(scope)

    def _unknown_ms(self) -> int:
        """Return a time after which the log has every collected deletion."""
        latest_ms = max(self._now_us // 1000, ms_of_stamp(self._stamp_floor))
        return self._local.store.core.deletions.incomplete_until(self._bucket, latest_ms)

    def _stamps_under(self, prefix: bytes, live: bool = False) -> Iterator[int]:
        for _, image in rows_below(self._txn, prefix):
            if row_kind(image) == LATEST and not (live and row_dead(image)):
                yield row_latest(image)[0]

    def _collected_times(self, prefix: bytes) -> list[int]:
        return self._collected.times_under(prefix) if self._dated.dated <= self._stamp_floor else []

    def _least_stamp(self, place: Place) -> int:
        """Return a timestamp that is above every collected tombstone of the register in the key or field."""
        rowkey = expiry.scope_of(place) + lwwregister.CODE
        image = self._txn.get(rowkey)
        if self._dated.dated > self._stamp_floor or (image is not None and not row_dead(image)):
            return 0
        latest_ms = max([self._unknown_ms(), *self._collected_times(rowkey)])
        return min(stamp_of_ms(latest_ms + 1), self._stamp_floor + 1)

    # -- ledgers

    def _ledger_time(self, txn: Txn, place: Place) -> int:
        """Return the write's time. One that counts as made now follows the latest count, as a default time does.

        The sender's later writes follow this one, but must not take the date of a count from a wrong clock.
        """
        if not self._clamped:
            return self.at_us
        counts = siblings(txn.get(place.prefix + ledger.COUNT_TAIL))
        at_us = max([self.at_us, *(ledger.Count(*count).at + 1 for count in counts)])
        if at_us <= self._now_us + ledger.SKEW_MAX:
            self.at_us = at_us
        return at_us

    def _post(self, txn: Txn, place: Place, arguments: list[bytes]) -> None:
        id, amount = arguments_of(arguments, "id", "amount")
        rowkey = place.prefix + ledger.MOVEMENT_TAIL + ledger.check_id(id)
        if ledger.known_movement(txn, place, rowkey, txn.get(rowkey)):  # a revision keeps the movement's time
            ledger.post(txn, place, [*arguments, values.encode(None)])
            return
        at_us = self._ledger_time(txn, place)
        # Nodes clamp a time differently. The latest version of a count wins, so that of a movement must win too, or
        # the sender's own earlier count could supersede it.
        revision = CLAMPED_REVISION + at_us if self._clamped else 0
        movement = ledger.Movement(revision, at_us, ledger.check_amount(amount, "amount"))
        put_value(txn, rowkey, values.encode(list(movement)))

    def _count(self, txn: Txn, place: Place, arguments: list[bytes]) -> None:
        arguments_of(arguments, "level")
        self._ledger_time(txn, place)  # a count from a wrong clock is not followed, but replaced
        ledger.count(txn, place, [*arguments, values.encode(times.datetime_of(self.at_us))])
