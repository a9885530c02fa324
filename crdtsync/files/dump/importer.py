"""Imports objects into a node in batches. An interrupted import resumes exactly where it stopped.

A run may repeat batches that an earlier one wrote but did not record. `receipts` takes their amounts out, and the other
objects can be written twice. The node fsyncs before each position is saved, so everything that the position covers
survives a power failure on the node.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crdtsync.client import raw_writes
from crdtsync.client.objects import DEADLINE, Object, handle, has_dump
from crdtsync.errors import CounterOverflow, CrdtsyncError, FileInUse, InvalidValue, Misuse, NegativeStep
from crdtsync.files.dump.checkpoint import ImportPosition
from crdtsync.files.dump.formats import DIVISIBLE, Line
from crdtsync.files.dump.receipts import Receipts, Tally, claim, is_amount

if TYPE_CHECKING:
    from crdtsync.client import Client
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.node import Bucket

BATCH_OBJECTS = 500  # maximum objects per batch
BATCH_BYTES = 512 * 1024  # maximum batch size, unless the cluster's limit is lower
ROW_BYTES = 100  # estimated overhead of a row beyond its key and value: context, dots, checksum
SAVE_INTERVAL = 1.0  # seconds between saves of the position


class Importer:
    """One run of an import."""

    def __init__(
        self, client: Client, position: ImportPosition, save: Callable[[ImportPosition], None],
        on_progress: Callable[[int, int], None], repeated: str = "error",
    ) -> None:  # fmt: skip
        """`save` stores a position. `on_progress` receives the number of objects and file bytes imported so far.

        `repeated` is as for `receipts.claim`.
        """
        self._client, self._bucket = client, client.bucket(position.bucket)
        self.position, self._save, self._on_progress = position, save, on_progress
        self.objects, self._repeated = 0, repeated
        self._receipts = Receipts(self._bucket, position.receipt, position.tally) if position.receipt else None
        self._saved_at, self._unsaved = time.monotonic(), False

    def run(self, lines: Iterable[Line]) -> None:
        """Import all lines. Errors from the node are raised with the affected line numbers."""
        try:
            for batch in batches(lines, self.position.batch_objects, self.position.batch_bytes):
                self._write(batch)
                if time.monotonic() - self._saved_at > SAVE_INTERVAL:
                    self.save()
        finally:
            self.save()
        if self._receipts is not None:
            self._receipts.check_end()
            with _reporting_another_run(), self._bucket.batch(sync=True):
                self._receipts.advance(is_finished=True)

    def _claim_receipt(self, batch: list[Line]) -> None:
        """The position gets it before any amount is added, or a resumed run would take it for another import's."""
        if amounts := [line for line in batch if is_amount(line.object)]:
            with _reporting_another_run():
                claimed = claim(self._bucket, amounts, self._repeated)
            self._receipts = Receipts(self._bucket, claimed, Tally())
            self.position, self._unsaved = replace(self.position, receipt=claimed), True
            self.save()

    def save(self) -> None:
        """Make the node fsync, then save the position."""
        if self._unsaved:
            self._client.sync()
            self._save(self.position)
            self._saved_at, self._unsaved = time.monotonic(), False

    def _commit(self, piece: list[Line]) -> None:
        if len(piece) == 1 and _put_if_large(self._bucket, piece[0].object):  # repeating that is harmless
            return
        receipts = self._receipts
        try:
            with _reporting_another_run(), self._bucket.batch():
                for line in receipts.without_added(piece) if receipts else piece:
                    at_lines([line], lambda: put(self._bucket, line.object))  # noqa: B023 - at once
                if receipts:
                    receipts.advance()
        except Misuse as error:
            raise _with_its_line(error, piece) from None

    def _write(self, batch: list[Line]) -> None:
        if self._receipts is None:
            self._claim_receipt(batch)
        for piece in pieces(batch, self.position.batch_bytes):
            at_lines(piece, lambda: self._commit(piece))  # noqa: B023 - at once
        self.objects += len(batch)
        last, tally = batch[-1], self._receipts.tally if self._receipts else Tally()
        # A single assignment, so that an interruption leaves either the old position or the new one.
        self.position = replace(
            self.position, line=last.number, end=last.end, length=last.length, crc=last.crc, start=last.start,
            tally=tally,
        )  # fmt: skip
        self._unsaved = True
        self._on_progress(self.objects, last.end)


@contextlib.contextmanager
def _reporting_another_run() -> Iterator[None]:
    """Explain the failure of a write that replaces a receipt."""
    try:
        yield
    except KeyError:
        hint = "Let that one finish. No amount was added twice."
        raise FileInUse("Another import of the same file is running.", hint=hint, changed="") from None


def at_lines(batch: list[Line], act: Callable[[], Any]) -> None:
    """Call `act`, and add the batch's line numbers to any error that it raises."""
    try:
        act()
    except CrdtsyncError as error:
        if not hasattr(error, "lines"):  # the innermost call has the most precise lines
            first, last = batch[0].number, batch[-1].number
            error.lines = (first, last)  # type: ignore[attr-defined]
            error.message = f"{f'Line {first}' if first == last else f'Lines {first} to {last}'}: {error.message}"
        raise


def _with_its_line(error: CrdtsyncError, batch: list[Line]) -> CrdtsyncError:
    """Find the line of an invalid dump entry with a dry run, because the node's error does not identify it."""
    if not hasattr(error, "lines"):
        try:
            check(line for line in batch if has_dump(line.object.type))
        except CrdtsyncError as found:
            if found.message.endswith(error.message):  # otherwise it hit a default limit that this cluster has raised
                return found
    return error


def batches(lines: Iterable[Line], objects: int, bytes_max: int) -> Iterator[list[Line]]:
    """Group lines into batches."""
    batch: list[Line] = []
    size = 0
    before = -1
    for line in lines:
        weight = weight_of(line)
        full = len(batch) >= objects or size + weight > bytes_max
        if batch and full and line.end != before:  # several objects of one line stay together
            yield batch
            batch, size = [], 0
        batch.append(line)
        size, before = size + weight, line.end
    if batch:
        yield batch


def weight_of(line: Line) -> int:
    """Estimate the size in bytes of the line's rows, erring on the high side."""
    one = line.object
    return line.length + row_bytes(one) * (len(one.value) if _divisible(one) else 1)


def _divisible(one: Object) -> bool:
    """Return whether the value is a list with one row per item, which can be split across batches."""
    return one.type in DIVISIBLE


def row_bytes(one: Object) -> int:
    """Estimate the size of one of the object's rows, excluding its element or value."""
    return ROW_BYTES + sum(len(name.encode(errors="replace")) + 2 for name in (one.key, *one.path))


def pieces(batch: list[Line], bytes_max: int) -> Iterator[list[Line]]:
    """Yield the batch unchanged, or split it if it is a single set or dump that exceeds `bytes_max`."""
    if len(batch) > 1 or not _divisible(batch[0].object) or weight_of(batch[0]) <= bytes_max:
        yield batch
        return
    ((one, *where),) = batch
    for part in raw_writes.chunks(one.value, bytes_max, row_bytes(one)):
        yield [Line(one._replace(value=part), *where)]


def check(lines: Iterable[Line]) -> int:
    """Validate the lines in a dry run and return the object count. Raises what a node with default limits would."""
    from crdtsync.node import open as open_node

    count = 0
    with open_node(None) as scratch:
        bucket = scratch.bucket("dry-run")
        for line in lines:
            at_lines([line], lambda: _check_line(bucket, line))  # noqa: B023 - at once
            count += 1
    return count


def _check_line(bucket: Bucket, line: Line) -> None:
    """Check one object, and leave the bucket empty."""
    if has_dump(line.object.type):  # only its operation validates the entries, and that runs at commit
        try:
            for (piece,) in pieces([line], BATCH_BYTES):
                put(bucket, piece.object)
        except (NegativeStep, CounterOverflow) as error:  # in a file, these are invalid data rather than usage errors
            raise InvalidValue(error.message, hint="") from None
        bucket.delete(line.object.key)
    elif _put_if_large(bucket, line.object):
        bucket.delete(line.object.key)
    else:
        with contextlib.suppress(Rollback), bucket.batch():
            put(bucket, line.object)
            raise Rollback


class Rollback(Exception):
    """Aborts a batch that was only being validated."""


# ---- one object


def put(bucket: RemoteBucket | Bucket, one: Object) -> None:
    """Write one object: increment a counter, add to a set, or set a register or flag.

    An extension type loads its entries. A deadline that has passed removes its key or field.
    """
    if one.type == DEADLINE:
        raw_writes.expire(bucket, one.key, one.path, max(one.value - datetime.now(UTC), timedelta(0)))
    elif has_dump(one.type):
        raw_writes.load(bucket, one.key, one.path, one.type, one.value)
    else:
        _PUT[one.type](handle(bucket, one.key, one.path, one.type), one.value)


def _put_if_large(bucket: RemoteBucket | Bucket, one: Object) -> bool:
    """Write an object if it is a large string, as Redis clients store them. Return whether it is one."""
    payload = raw_writes.large_string(bucket, one.value) if one.type == "lwwregister" else None
    if payload is not None:
        raw_writes.set_large(bucket, one.key, one.path, payload)
    return payload is not None


def _put_pncounter(counter: Any, value: int) -> None:
    if value:
        counter.increment(value)
    else:  # a counter with the value 0 must still be created
        counter.increment(1)
        counter.decrement(1)


def _put_mvregister(register: Any, value: list[Any]) -> None:
    if len(value) != 1:
        raise InvalidValue(
            f"The mvregister has {len(value)} values, but an import can write only one.",
            hint="Resolve the conflict before exporting, keep one value in the file, or use a backup, which keeps all.",
        )
    register.set(value[0])


_PUT: dict[str, Callable[[Any, Any], None]] = {
    "gcounter": lambda counter, value: counter.increment(value),
    "pncounter": _put_pncounter,
    "gset": lambda set_, value: set_.update(value),
    "orset": lambda set_, value: set_.update(value),
    "lwwregister": lambda register, value: register.set(value),
    "mvregister": _put_mvregister,
    "flag": lambda flag, value: flag.enable() if value else flag.disable(),
}


def reject_repeated_mvregister(lines: Iterable[Line]) -> Iterator[Line]:
    """Raise InvalidValue if consecutive lines set the same MV-Register: the second would overwrite the first."""
    before: Line | None = None
    for line in lines:
        if before is not None and line.object.type == "mvregister" and line.object[:3] == before.object[:3]:
            raise InvalidValue(
                f"Lines {before.number} and {line.number} set the same mvregister.", hint="Keep only one of its values."
            )
        yield line
        before = line


def reject_misplaced_deadlines(lines: Iterable[Line], resumed: bool) -> Iterator[Line]:
    """Raise InvalidValue if a deadline does not follow its data, as in a sorted file: the data would never expire.

    `resumed` means that the line before the first one has already been imported.
    """
    before: Object | None = None
    for line in lines:
        one = line.object
        if one.type == DEADLINE:
            follows = resumed if before is None else (before.key, before.path[: len(one.path)]) == (one.key, one.path)
            if not follows:
                raise InvalidValue(
                    f"Line {line.number}: the deadline of {'/'.join([one.key, *one.path])!r} does not follow its data.",
                    hint="Put it right after the last line of that key or field.",
                )
        yield line
        before = one
