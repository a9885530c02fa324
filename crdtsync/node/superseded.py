"""Passes the writes that a superseded node took before it knew, to a member that holds their bucket.

Peers refuse the links of such a node, so it uses calls. It asks a holder for its version vector, and sends what that
lacks as a rescue file, in pieces. The holder merges the file (see `late_writes`), and answers with its vector again.
"""

from __future__ import annotations

import logging
import threading
import zlib
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from crdtsync.clocks.vector import Clock
from crdtsync.errors import BadTransfer, CrdtsyncError
from crdtsync.membership.placement import Placement
from crdtsync.node import late_writes
from crdtsync.node.calls import BODY_BYTES_MAX, LAST_WRITES, Calls
from crdtsync.storage.sync.rescue_file import decode_rescue, rescue_name

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica

log = logging.getLogger("crdtsync.node")


class Piece(msgspec.Struct, array_like=True, frozen=True):
    """A request: the bytes at `offset` of a file that has `size` bytes. Without them it only asks for the vector."""

    bucket: str
    start: int  # the sender's incarnation
    size: int = 0
    offset: int = 0
    data: bytes = b""


class Receiver:
    """Answers the calls of superseded nodes."""

    def __init__(self, local: LocalReplica) -> None:
        self._local, self._store = local, local.store
        self._lock = threading.Lock()
        self._received: dict[str, tuple[Piece, bytearray]] = {}  # by caller: the first piece, and the file so far

    def __call__(self, caller: str, request: bytes) -> bytes:
        """Take a piece, and return the bucket's complete version vector."""
        piece, local = msgspec.msgpack.decode(request, type=Piece), self._local
        with self._store.lock:
            local.check_membership()
            local.holdings.check_write(piece.bucket)
        with self._lock:
            if piece.data and (file := self._complete(caller, piece)):
                self._keep(piece, file)
        clock = self._store.buckets.complete_clock(piece.bucket)
        self._store.flush()
        return msgspec.msgpack.encode(clock)

    def _complete(self, caller: str, piece: Piece) -> bytes:
        """Add a piece. Return the file if it was the last one."""
        first, file = self._received.pop(caller, (piece, bytearray())) if piece.offset else (piece, bytearray())
        if (first.bucket, first.start, len(file)) != (piece.bucket, piece.start, piece.offset):
            raise BadTransfer("An earlier piece of the file is missing.")
        if piece.size > self._local.config.merge_bytes_max:
            raise BadTransfer(f"The writes have {piece.size:,} bytes.", hint="Raise merge_bytes_max on this member.")
        file += piece.data
        if len(file) < piece.size:
            self._received[caller] = first, file
            return b""
        return bytes(file)

    def _keep(self, piece: Piece, file: bytes) -> None:
        if decode_rescue(file).bucket != piece.bucket:
            raise BadTransfer("The file is for another bucket.")
        self._store.core.disk.write(rescue_name(piece.start % 2**64, zlib.crc32(piece.bucket.encode())), file)
        late_writes.merge_all(self._local)
        if self._local.written is not None:
            self._local.written()


class Sender:
    """The thread of a superseded node that tries until every bucket has been passed on."""

    def __init__(self, local: LocalReplica, calls: Calls, on_passed: Callable[[str, str], None]) -> None:
        """`on_passed(member, bucket)` is called once that member has all of this node's writes on disk."""
        self._store, self._config, self._calls, self._on_passed = local.store, local.config, calls, on_passed
        self._stopped = threading.Event()
        self._failure = ""
        self._thread = threading.Thread(target=self._run, name="crdtsync-superseded", daemon=True)
        self._thread.start()

    def stop(self, timeout: float) -> None:
        """Make a last attempt, for up to `timeout` seconds."""
        self._stopped.set()
        self._thread.join(timeout)

    def _run(self) -> None:
        left, is_last = self._store.buckets.names(), False
        while left := [bucket for bucket in left if not self._pass_on(bucket)]:
            if is_last:
                return
            is_last = self._stopped.wait(self._config.reconnect_max)
        log.warning("%s: the other members have all its writes, so this process can be stopped", self._store.node)

    def _pass_on(self, bucket: str) -> bool:
        """Return whether a holder has the bucket's writes."""
        holders = Placement(self._store.identity.members()).ready_holders(bucket)
        for member in sorted(set(holders) - {self._store.node}):
            try:
                self._send(member, bucket)
                self._on_passed(member, bucket)
                return True
            except CrdtsyncError as error:
                if not self._failure:
                    log.warning("%s: has yet to pass on its last writes: %s", self._store.node, error.message)
                self._failure = error.message
        return False

    def _send(self, member: str, bucket: str) -> None:
        start, most = self._store.identity.start, min(BODY_BYTES_MAX, self._config.message_bytes_max) // 2
        file = self._store.resync.unsent(bucket, self._call(member, Piece(bucket, start)))
        for offset in range(0, len(file), most):
            self._call(member, Piece(bucket, start, len(file), offset, file[offset : offset + most]))

    def _call(self, member: str, piece: Piece) -> Clock:
        answer = self._calls.call(member, LAST_WRITES, msgspec.msgpack.encode(piece), self._config.join_timeout)
        return msgspec.msgpack.decode(answer, type=Clock)
