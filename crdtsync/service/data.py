"""The Data service: reads, writes and changes for programs."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from crdtsync.access import ANONYMOUS, READ, RESERVED_BUCKETS, VIEW_CLUSTER, WRITE, Principal
from crdtsync.access.policy import EVERYTHING
from crdtsync.errors import BadRequest, Unavailable
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.membership.placement import PARTITION
from crdtsync.rows.keys import check_bucket
from crdtsync.service.apply import Applier
from crdtsync.service.apply_stream import ApplyStream
from crdtsync.service.call_stream import CallStream
from crdtsync.service.consumers import Consumers, FeedOperations
from crdtsync.service.directory import endpoints
from crdtsync.service.gate import Gate
from crdtsync.service.interceptor import LANE, Interceptor, read, write
from crdtsync.service.places import Places
from crdtsync.service.read import QueryRunner
from crdtsync.service.scan import Scan
from crdtsync.service.sql import Sql
from crdtsync.service.sync_state import SyncState
from crdtsync.service.tokens import Tokens
from crdtsync.service.watch import Watches
from crdtsync.service.workers import INLINE_BYTES
from crdtsync.transport.pb import data_pb2 as pb
from crdtsync.version import __version__ as VERSION

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.node import Node
    from crdtsync.service.workers import Workers


class Data:
    """The handlers of the Data service. Requests and responses are bytes."""

    def __init__(self, node: Node, config: ServeConfig, calls: Interceptor, workers: Workers) -> None:
        self._node, self._config, self._calls, self._workers = node, config, calls, workers
        places = Places(node.config.cluster)
        operations = FeedOperations(node.config.cluster, places)
        self._gate = gate = Gate(node)
        self._guard = gate.guard
        self._tokens = Tokens(node, config, calls, workers)
        self.applier = Applier(node, calls, workers, operations, self._tokens, gate)
        self.queries = QueryRunner(node, config, calls, places, operations)
        self._sql = Sql(node, config, calls, workers, gate)
        self._sync_state = SyncState(node, config, calls, workers, gate)
        self._watches = Watches(node, config, calls, workers, gate)
        self._consumers = Consumers(node, config, calls, workers, gate)

    def handlers(self) -> dict[str, Any]:
        """Return {method name: handler}."""
        calls = self._calls
        return {
            "Describe": calls.unary("Data.Describe", self.describe),
            "Apply": calls.unary("Data.Apply", self.apply),
            "ApplyStream": calls.bidi_stream("Data.ApplyStream", self.apply_stream),
            "Read": calls.unary("Data.Read", self.read),
            "Scan": calls.server_stream("Data.Scan", self.scan),
            "Calls": calls.bidi_stream("Data.Calls", self.call_stream),
            "Sql": calls.unary("Data.Sql", self.sql),
            "Index": calls.unary("Data.Index", self._sql.index),
            "Watch": calls.server_stream("Data.Watch", self.watch),
            "Consume": calls.unary("Data.Consume", self.consume),
            "Consumers": calls.unary("Data.Consumers", self.consumers),
            "WaitFor": calls.unary("Data.WaitFor", self.wait_for),
            "Position": calls.unary("Data.Position", self.position),
            "SyncState": calls.unary("Data.SyncState", self._sync_state.state),
            "SyncNow": calls.unary("Data.SyncNow", self._sync_state.sync_now),
        }

    @property
    def watching(self) -> int:
        """The number of running watches."""
        return self._watches.running

    async def call_stream(self, context: Any) -> None:
        """Answer a stream of single calls."""
        self._calls.admit_sticky_stream()
        handlers = {"Apply": self.apply, "Read": self.read, "Scan": self._first_page, "Sql": self.sql}
        methods = {name: (self._calls.stats_by_method[f"Data.{name}"], each) for name, each in handlers.items()}
        await CallStream(methods, self._calls, context).run()

    # -- identity

    async def describe(self, data: bytes, context: Any) -> bytes:
        """Return the node's identity, state, limits and buckets."""
        request = self._calls.read(pb.DescribeRequest, data)
        node, cluster, holdings = self._node, self._node.config.cluster, self._node.local.holdings
        if request.all_buckets:
            holdings.check_all()
        self._check_held(request.bucket)
        instance, shares = self._calls.instance, holdings.shares()
        return pb.DescribeResponse(
            node=node.name,
            cluster=node.local.store.identity.cluster(),
            version=VERSION,
            state=node.state,
            depth_max=cluster.depth_max,
            key_bytes_max=cluster.key_bytes_max,
            value_bytes_max=cluster.value_bytes_max,
            batch_bytes_max=cluster.batch_bytes_max,
            message_bytes_max=self._config.message_bytes_max,
            buckets=self._guard.buckets(self._gate.caller(context) or ANONYMOUS),
            instance=instance,
            store=node.local.request_scope,
            partial=bool(shares) or not holdings.all,
            members=endpoints(node, sorted({name for share in shares for name in share})),
            shares=[pb.Share(holders=share) for share in shares],
        ).SerializeToString()

    def _check_held(self, bucket: str) -> None:
        """Raise BucketNotHeld unless this node can read the bucket. An empty name sets no condition."""
        if bucket and (bucket.startswith(PARTITION) or not self._node.local.holdings.all):
            self._node.local.holdings.check_read(check_bucket(bucket))

    # -- writing

    async def apply(self, data: bytes, context: Any) -> bytes:
        """Apply one batch."""
        response, waits = await self.applier.apply(data, context)
        if waits:
            await self.applier.durable()
        return response

    async def apply_stream(self, context: Any) -> None:
        """Apply a stream of batches."""
        if any(key == LANE for key, _ in context.invocation_metadata() or ()):
            self._calls.admit_sticky_stream()
        await ApplyStream(self.applier, self._calls, self._workers, context).run()

    # -- reading

    async def read(self, data: bytes, context: Any) -> bytes:
        """Answer queries about single objects. Each result is a consistent read."""
        request = await self._workers.run_by_size(len(data), self._calls.read, pb.ReadRequest, data)
        if request.after:
            await self._tokens.wait_for(request.after, context)
        bucket = self._node.bucket(request.bucket or DEFAULT_BUCKET)
        if (who := self._gate.caller(context)) is not None or bucket.name in RESERVED_BUCKETS:
            await self._workers.run_by_size(len(data), self._check_queries, who or ANONYMOUS, bucket.name, request)
        answer = self.queries.answer_parsed
        response = await self._workers.run_short(answer, request, True) if len(data) <= INLINE_BYTES else None
        if response is None:
            response = await self._workers.run(answer, request, False)
        assert response is not None
        return response

    def _check_queries(self, who: Principal, bucket: str, request: pb.ReadRequest) -> None:
        scope = self._guard.scope(who, bucket)
        for query in request.queries:
            if not scope.allows(query.place.key):
                raise self._guard.denied(who, READ, bucket, query.place.key)
        self._guard.readable(who, bucket)
        if request.HasField("lock"):
            self._guard.check(who, WRITE, bucket, request.lock.key)

    async def scan(self, data: bytes, context: Any) -> None:
        """Stream keys or objects in order, page by page."""
        async with aclosing(self._pages(data, context)) as pages:
            async for page in pages:
                await write(context, page)

    async def _first_page(self, data: bytes, context: Any) -> bytes:
        async with aclosing(self._pages(data, context)) as pages:
            return await anext(pages)

    async def _pages(self, data: bytes, context: Any) -> AsyncGenerator[bytes, None]:
        request = await self._workers.run_by_size(len(data), self._calls.read, pb.ScanRequest, data)
        if request.after:
            await self._tokens.wait_for(request.after, context)
        bucket = self._node.bucket(request.bucket or DEFAULT_BUCKET)
        listing = Scan(bucket, request, self._config, self._gate.readable(context, bucket.name, request.prefix))
        is_first = True
        while not listing.ended:
            listing.scope = self._gate.readable(context, bucket.name, request.prefix)
            if self._calls.stopping:
                raise Unavailable("The server is stopping.", hint="Resume at another node from the last cursor.")
            page = await self._workers.run_short(listing.page_if_short) if is_first else None
            yield await self._workers.run(listing.page) if page is None else page
            is_first = False

    def scan_at_once(self, data: bytes) -> bytes | None:
        """Return the only page of a short scan. See `local.at_once`."""
        request = read(pb.ScanRequest, data)
        if request.after or request.bucket in RESERVED_BUCKETS or request.instance not in (0, self._calls.instance):
            return None
        listing = Scan(self._node.bucket(request.bucket or DEFAULT_BUCKET), request, self._config, EVERYTHING)
        page = listing.page_if_short()
        return page if listing.ended else None

    async def sql(self, data: bytes, context: Any) -> bytes:
        """Run a SQL query."""
        request, parameters = await self._workers.run_by_size(len(data), self._sql.read, data)
        if request.after:
            await self._tokens.wait_for(request.after, context)
        return await self._sql.query(request, parameters, context)

    async def watch(self, data: bytes, context: Any) -> None:
        """Stream changes."""
        await self._watches.run(
            await self._workers.run_by_size(len(data), self._calls.read, pb.WatchRequest, data), context
        )

    async def consume(self, data: bytes, context: Any) -> bytes:
        """Return the next batch of a consumer."""
        request = await self._workers.run_by_size(len(data), self._calls.read, pb.ConsumeRequest, data)
        return await self._consumers.consume(request, context)

    async def consumers(self, data: bytes, context: Any) -> bytes:
        """List consumers and their lag."""
        request = await self._workers.run_by_size(len(data), self._calls.read, pb.ConsumersRequest, data)
        return await self._consumers.list(request, context)

    # -- tokens

    async def wait_for(self, data: bytes, context: Any) -> bytes:
        """Wait until this node has everything that a token covers."""
        request = await self._workers.run_by_size(len(data), self._calls.read, pb.WaitForRequest, data)
        if not request.token:
            raise BadRequest("token is not set.")
        self._check_held(request.bucket)
        await self._tokens.wait_for(request.token, context, request.timeout_ms / 1000)
        self._check_held(request.bucket)  # dropping it ends the wait
        return pb.WaitForResponse().SerializeToString()

    async def position(self, data: bytes, context: Any) -> bytes:
        """Return this node's token, version vectors and digests."""
        request = self._calls.read(pb.PositionRequest, data)
        self._node.local.check()
        if request.sync:
            await self._workers.durable()
        who = self._gate.caller(context) or ANONYMOUS
        return self._calls.serialize(await self._workers.run(self._position, list(request.buckets), who))

    def _position(self, wanted: list[str], who: Principal) -> pb.PositionResponse:
        store = self._node.local.store
        with store.lock:  # for a consistent snapshot
            names = sorted(set(wanted)) or sorted(store.buckets.names())
            response = pb.PositionResponse(
                token=self._node.sessions.token(names), digest=_digest(store.buckets.digest())
            )
            for name in sorted(set(wanted)) or self._guard.buckets(who):
                if name in RESERVED_BUCKETS:
                    raise self._guard.denied(who, READ, name)
                if not wanted and not self._node.local.holdings.readable(name):
                    continue
                bucket, clock = self._node.bucket(name), store.buckets.clock(name)
                response.buckets.add(
                    bucket=name, digest=_digest(int(bucket.digest(), 16)), actors=clock.keys(), seqs=clock.values()
                )
        if not self._guard.allows(who, VIEW_CLUSTER):
            self._withhold_digests(response, who)
        return response

    def _withhold_digests(self, response: pb.PositionResponse, who: Principal) -> None:
        """Clear the digests that cover keys which `who` may not read: a guessed value can be tested against them."""
        if not self._guard.allows(who, READ):
            response.digest = b""
        for position in response.buckets:
            if not self._guard.allows(who, READ, position.bucket, ""):
                position.digest = b""


def _digest(digest: int) -> bytes:
    return digest.to_bytes(16, "big")
