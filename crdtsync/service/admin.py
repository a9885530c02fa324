"""The Admin service.

Admin calls can be slow, so they run on their own threads and delay neither Data calls nor replication. A call that
changes something continues if its caller disconnects, and a stopping server waits for it.
"""

from __future__ import annotations

import asyncio
import json
import os
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import msgspec

from crdtsync.access import ANONYMOUS
from crdtsync.errors import BadRequest, CrdtsyncError, DiskFull, NotOffered, ValueTooLarge
from crdtsync.membership.workers import workers_of
from crdtsync.rows import jsonform
from crdtsync.service.access import AccessAdmin
from crdtsync.service.buckets import BucketChanges
from crdtsync.service.gate import ALL_CONTENTS, Gate
from crdtsync.service.interceptor import Interceptor, confirm, read, read_next, write
from crdtsync.transport.pb import admin_pb2 as pb

if TYPE_CHECKING:
    from tempfile import TemporaryDirectory

    from crdtsync.backup.writer import Stream
    from crdtsync.config import ServeConfig
    from crdtsync.node.node import Node
    from crdtsync.service.workers import Workers

FILES_MAX = 10_000  # files per restore: a full backup and many years of daily increments


class BackupReader:
    """A backup stream that one thread can close while another is reading it."""

    def __init__(self, stream: Stream) -> None:
        self._stream, self._lock, self._closed = stream, threading.Lock(), False

    def next(self) -> bytes | None:
        """Return the next chunk, or None at the end."""
        with self._lock:
            return None if self._closed else next(self._stream, None)

    def close(self) -> None:
        """Release the backup's snapshot."""
        with self._lock:
            self._closed = True
            self._stream.close()


class Admin:
    """The handlers of the Admin service. Requests and responses are bytes."""

    def __init__(
        self, node: Node, config: ServeConfig, calls: Interceptor, workers: Workers, on_stop: Callable[[], None] | None
    ) -> None:
        self._node, self._config, self._calls, self._workers = node, config, calls, workers
        self._on_stop, self._gate = on_stop, Gate(node)
        self._buckets = BucketChanges(node)

    def handlers(self) -> dict[str, Any]:
        """Return {method name: handler}."""
        unary_handlers = {
            "Status": self.status, "Members": self.members, "Join": self.join, "Leave": self.leave,
            "Evict": self.evict, "ListRescue": self.list_rescue, "ReplayRescue": self.replay_rescue,
            "DropRescue": self.drop_rescue, "ChangeBuckets": self.change_buckets, "Stop": self.stop,
            "Compact": self.compact, "SetWorkers": self.set_workers,
            **AccessAdmin(self._gate, self._calls, self._workers).handlers(),
        }  # fmt: skip
        return {
            **{name: self._calls.unary(f"Admin.{name}", handler) for name, handler in unary_handlers.items()},
            "Backup": self._calls.server_stream("Admin.Backup", self.backup),
            "Restore": self._calls.client_stream("Admin.Restore", self.restore),
        }

    def _timeout(self, context: Any, requested_ms: int = 0) -> float:
        """Return the seconds that a call may wait: the least of its requested timeout, its deadline and `wait_max`."""
        left = context.time_remaining()
        bounds = (self._config.wait_max, left, requested_ms / 1000 if requested_ms else None)
        return min(bound for bound in bounds if bound is not None)

    def _auditing(self, context: Any, action: str, target: str = "") -> AbstractAsyncContextManager[None]:
        return self._gate.guard.auditing(self._workers.run, self._gate.caller(context) or ANONYMOUS, action, target)

    async def _record_request(self, context: Any, action: str) -> None:
        """Record an action beforehand, because the node cannot write once it has succeeded."""
        if (who := self._gate.caller(context)) is not None:
            self._gate.guard.record(who, action, self._node.name, "requested")
            await self._workers.run_admin(self._gate.guard.audit.flush, True)

    # -- status

    async def status(self, data: bytes, context: Any) -> bytes:
        """Return the node's status."""
        read(pb.StatusRequest, data)
        status = await self._workers.run_admin(self._node.status)
        if (who := self._gate.caller(context)) is not None:
            status = self._gate.guard.visible_status(who, status)
        return self._calls.serialize(pb.StatusResponse(json=json.dumps(status)))

    async def members(self, data: bytes, context: Any) -> bytes:
        """Return the member list."""
        read(pb.MembersRequest, data)
        response = pb.MembersResponse()
        for name, record in (await self._workers.run_admin(self._node.members)).items():
            response.members.add(node=name, epoch=record["epoch"], state=record["state"], address=record["address"])
        return self._calls.serialize(response)

    # -- membership

    async def join(self, data: bytes, context: Any) -> bytes:
        """Dial additional addresses, and join through them if the node is not a member."""
        request = read(pb.JoinClusterRequest, data)
        timeout = self._timeout(context, request.timeout_ms or int(self._node.config.join_timeout * 1000))
        joining = self._workers.run_waiting(self._node.join, list(request.addresses), timeout)
        async with self._auditing(context, "cluster.join", " ".join(request.addresses)):
            state = await self._calls.run_detached("Admin.Join", joining)
        return pb.JoinClusterResponse(state=state).SerializeToString()

    async def leave(self, data: bytes, context: Any) -> bytes:
        """Leave the cluster gracefully."""
        request = read(pb.LeaveRequest, data)
        await self._record_request(context, "cluster.leave")
        leave = partial(self._node.leave, force=request.force)
        leaving = self._workers.run_waiting(leave, self._timeout(context, request.timeout_ms))
        try:
            await self._calls.run_detached("Admin.Leave", leaving)
        except CrdtsyncError as error:
            who = self._gate.caller(context) or ANONYMOUS
            self._gate.guard.record(who, "cluster.leave", self._node.name, "failed", type(error).__name__)
            raise
        return pb.LeaveResponse().SerializeToString()

    async def evict(self, data: bytes, context: Any) -> bytes:
        """Permanently remove a member."""
        request = read(pb.EvictRequest, data)
        if not request.node:
            raise BadRequest("node is not set.")
        evict = self._node.revoke if request.revoke else partial(self._node.evict, force=request.force)
        evicting = self._workers.run_admin(evict, request.node)
        async with self._auditing(context, "cluster.evict", request.node):
            await self._calls.run_detached("Admin.Evict", evicting)
        return pb.EvictResponse(revoked=request.revoke and self._node.tls is not None).SerializeToString()

    async def change_buckets(self, data: bytes, context: Any) -> bytes:
        """Start a change of the buckets that this node holds."""
        request = read(pb.ChangeBucketsRequest, data)
        add, drop = list(request.add), list(request.drop)
        target = " ".join([*(f"-{each}" for each in drop), *(f"+{each}" for each in add)])
        changing = self._workers.run_admin(self._buckets.start, add, drop, request.force)
        async with self._auditing(context, "cluster.buckets", f"force {target}" if request.force else target):
            patterns = await self._calls.run_detached("Admin.ChangeBuckets", changing)
        return pb.ChangeBucketsResponse(patterns=patterns).SerializeToString()

    async def set_workers(self, data: bytes, context: Any) -> bytes:
        """Start a change of the number of this node's workers."""
        request = read(pb.SetWorkersRequest, data)
        if self._node.workers is None:
            hint = "Start the node with `crdtsync start --hub FILE`, and give an entity `partitions` in that file."
            raise NotOffered(f"{self._node.name} runs no hub with partitions, so it has no workers.", hint=hint)
        changing = self._workers.run_admin(self._node.workers.set_count, request.count)
        async with self._auditing(context, "cluster.workers", str(request.count)):
            await self._calls.run_detached("Admin.SetWorkers", changing)
        return pb.SetWorkersResponse().SerializeToString()

    # -- rescue files

    async def list_rescue(self, data: bytes, context: Any) -> bytes:
        """List the writes that this node saved in rescue files before a full resync."""
        request = read(pb.ListRescueRequest, data)
        if request.contents and (who := self._gate.caller(context)) is not None:
            for action in ALL_CONTENTS:
                self._gate.guard.check(who, action)
        files = await self._workers.run_admin(self._node.rescue.show)
        for file in files:
            objects = file.pop("objects")
            if request.contents:
                file["objects"] = [{**each, "value": jsonform.encode(each["value"])} for each in objects]
        return self._calls.serialize(pb.ListRescueResponse(json=json.dumps(files)))

    async def replay_rescue(self, data: bytes, context: Any) -> bytes:
        """Apply a rescue file, at most once."""
        request = read(pb.ReplayRescueRequest, data)
        replaying = self._workers.run_admin(self._node.rescue.replay, request.name)
        async with self._auditing(context, "rescue.replay", request.name):
            done = await self._calls.run_detached("Admin.ReplayRescue", replaying)
        return pb.ReplayRescueResponse(**done).SerializeToString()

    async def drop_rescue(self, data: bytes, context: Any) -> bytes:
        """Delete a rescue file."""
        request = read(pb.DropRescueRequest, data)
        dropping = self._workers.run_admin(self._node.rescue.drop, request.name)
        async with self._auditing(context, "rescue.drop", request.name):
            await self._calls.run_detached("Admin.DropRescue", dropping)
        return pb.DropRescueResponse().SerializeToString()

    # -- backups

    async def backup(self, data: bytes, context: Any) -> None:
        """Stream an online backup."""
        request = read(pb.BackupRequest, data)
        workers = workers_of(self._node.name, self._node.local.holdings.placement().holdings)
        if workers and not request.without_workers:
            text = f"A backup of {self._node.name} alone would lack the partitions that its workers hold."
            raise BadRequest(text, hint="Run `crdtsync backup create DIR FILE` on its machine, which includes them.")
        async with self._auditing(context, "backup.create"):
            await self._send_backup(request, context)

    async def _send_backup(self, request: pb.BackupRequest, context: Any) -> None:
        opening = self._workers.run_admin(
            lambda: self._node.backup_stream(since=request.since or None, parent=request.parent)
        )
        # An abandoned stream would hold its snapshot for hours. Closing it can be slow, so a thread does it.
        stream = await self._workers.create(opening, lambda unused: threading.Thread(target=unused.close).start())
        reader = BackupReader(stream)
        try:
            while piece := await self._workers.run_admin(reader.next):
                self._gate.admit("Admin.Backup", context)  # a revocation ends the stream
                for at in range(0, len(piece), self._config.page_bytes):
                    chunk = pb.BackupChunk(data=piece[at : at + self._config.page_bytes])
                    await write(context, chunk.SerializeToString())
        finally:  # the caller may disconnect while a thread is producing the next chunk
            threading.Thread(target=reader.close, name="crdtsync-backup").start()

    async def restore(self, context: Any) -> bytes:
        """Merge backup files into the running node. Once all have arrived, the merge continues without its caller."""
        self._node.local.check()
        upload_dir = self._node.backups.receive()
        try:
            paths = await self._receive_files(context, Path(upload_dir.name))
            await confirm(context)
            self._gate.admit("Admin.Restore", context)  # again, since the upload may have taken long
        except BaseException:
            threading.Thread(
                target=upload_dir.cleanup, name="crdtsync-restore"
            ).start()  # a thread may be writing there
            raise
        async with self._auditing(context, "backup.restore"):
            merged = await self._calls.run_detached("Admin.Restore", self._merge_on_thread(paths, upload_dir))
        return pb.RestoreResponse(json=merged).SerializeToString()

    async def _merge_on_thread(self, paths: list[Path], upload_dir: TemporaryDirectory[str]) -> str:
        try:
            return await self._workers.run_admin(self._merge, paths, upload_dir)
        except asyncio.CancelledError:  # the server stopped before a thread was free
            upload_dir.cleanup()
            raise

    def _merge(self, paths: list[Path], upload_dir: TemporaryDirectory[str]) -> str:
        """Merge the files. Return what was applied and skipped, as JSON."""
        with upload_dir:
            try:
                return json.dumps(msgspec.structs.asdict(self._node.restore(paths)))
            except CrdtsyncError as error:  # the caller knows the files by their order, not by the server's paths
                error.message = error.message.replace(f"{upload_dir.name}{os.sep}", "uploaded ")
                raise

    async def _receive_files(self, context: Any, directory: Path) -> list[Path]:
        """Write the uploaded files to `directory` and return their paths. Raises BadRequest or ValueTooLarge."""
        paths: list[Path] = []
        left = self._config.restore_bytes_max
        file: BinaryIO | None = None
        try:
            while (data := await read_next(context)) is not None:
                chunk = read(pb.RestoreChunk, data)
                left -= len(chunk.data)
                if left < 0 or len(paths) >= FILES_MAX:
                    raise ValueTooLarge(
                        f"A restore takes at most {self._config.restore_bytes_max:,} bytes in {FILES_MAX:,} files."
                    )
                if file is None:
                    paths.append(directory / f"file {len(paths) + 1}")
                    file = paths[-1].open("wb")
                await self._workers.run_admin(file.write, chunk.data)
                if chunk.last:
                    file.close()
                    file = None
            if file is not None:
                raise BadRequest("The last file is incomplete.", hint="Set last=true on the final chunk of each file.")
        except OSError as error:
            raise DiskFull(f"Cannot store the uploaded backup: {error.strerror}.") from error
        finally:
            if file is not None:
                file.close()
        if not paths:
            raise BadRequest("No file was sent.")
        return paths

    # -- disk space

    async def compact(self, data: bytes, context: Any) -> bytes:
        """Shrink the row table's file."""
        read(pb.CompactRequest, data)
        compacting = self._workers.run_waiting(self._node.compact)
        async with self._auditing(context, "cluster.compact", self._node.name):
            done = await self._calls.run_detached("Admin.Compact", compacting)
        return pb.CompactResponse(**done._asdict()).SerializeToString()

    # -- stopping

    async def stop(self, data: bytes, context: Any) -> bytes:
        """Make the process exit. The response is still sent, since running calls get a grace period."""
        read(pb.StopRequest, data)
        if self._on_stop is None:
            raise NotOffered(
                "The program that embeds this node does not allow a remote stop.", hint="Stop that program itself."
            )
        await self._record_request(context, "cluster.stop")
        threading.Thread(target=self._on_stop, name="crdtsync-stop", daemon=True).start()
        return pb.StopResponse().SerializeToString()
