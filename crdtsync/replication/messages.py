"""The messages between nodes, as plain values. Only `crdtsync.transport` encodes and decodes them.

A `Clock` is a version vector, {actor id: seq}. `start` is the sender's incarnation, which increases each time its data
directory is opened. Messages from an earlier incarnation are dropped once a later one has been seen.
"""

from __future__ import annotations

import msgspec

from crdtsync.membership.records import Holding, MemberRecord
from crdtsync.rows.packed import PackedRows

Clock = dict[int, int]
PROTOCOL_MIN = PROTOCOL_MAX = 1
PROTOCOL_OUTDATED = 0  # what the transport reports for a release before 0.7.0, whose Hello also says 1


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of all messages."""


class EdgeRequest(msgspec.Struct, frozen=True):
    """What an edge node asks of a server in its Hello. It is fixed for the session; see the package `edge`."""

    session: int  # random; messages of other sessions are dropped
    patterns: tuple[str, ...]  # the buckets to exchange
    priorities: dict[str, int]  # by pattern
    lease_ms: int
    interval_ms: int  # between the heartbeats of an idle session
    release: bool = False  # end the lease instead of opening a session


class Hello(Message, frozen=True):
    """The first message in each direction. A link carries nothing else until both Hellos are accepted."""

    node: str
    cluster: int  # 64-bit id; 0 if the sender has no cluster yet
    start: int  # incarnation
    instance: int  # random per incarnation; distinguishes two live copies of one directory
    actor: int  # 64-bit id that this incarnation writes under; 0 if none is assigned yet
    address: str  # the sender's advertised address; empty from a spoke
    state: str  # "member", "joining" (wants a sponsor) or "starting_over" (full resync)
    protocol_min: int = PROTOCOL_MIN
    protocol_max: int = PROTOCOL_MAX
    kinds: tuple[int, ...] = (0, 1, 2, 3)  # row kinds the sender can hold
    settings: dict[str, int] = {}  # ClusterSettings, by name
    wall_ms: int = 0  # sender's wall clock
    members: tuple[MemberRecord, ...] = ()
    members_digest: int = 0  # of the sender's list (see membership/records.py); 0 if not given
    zstd: bool = False  # the sender accepts compressed chunks; set and read only by transport/compression.py
    features: tuple[str, ...] = ()  # data types that the sender can read; see datatypes/features.py
    edge: EdgeRequest | None = None  # set if the sender is an edge node


class Refuse(Message, frozen=True):
    """Rejects or closes a link. `code` is stable, and `text` is for humans."""

    code: str  # see replication/links/handshake.py
    text: str
    hint: str = ""
    start: int = 0  # with "old_start": the later incarnation that has been seen


class BucketClocks(msgspec.Struct, frozen=True):
    """One bucket's version vectors in a heartbeat. Unless `whole`, only the entries changed since the last one."""

    bucket: str
    clock: Clock  # everything the author holds
    synced: Clock  # what is on the author's disk; only this counts for garbage collection
    whole: bool = True
    leased: Clock | None = None  # if edge nodes have a lease here: what they have of `synced`, which counts instead
    stable: Clock = {}  # to a spoke, with `whole`: what all holders have on disk; see links/star.py


class FoundingState(msgspec.Struct, frozen=True):
    """A node's part in the election of a founder; see cluster/founding.py. Proposal ids are 0 if there is none."""

    expect: int  # the number of nodes that must agree
    proposal: int = 0  # the sender's own open proposal
    candidate: str = ""  # the node that the sender has voted for
    vote: int = 0  # that node's proposal
    withdrawn: int = 0  # a proposal of the sender that the receiver voted for, and that will never succeed


class Announce(Message, frozen=True):
    """A heartbeat, with its author's version vectors and member list. Other nodes may relay it.

    Vectors that exceed a frame are split over several messages, each with its own `seq`. Only the last sets `answers`.
    """

    node: str  # author
    start: int
    actor: int
    wall_ms: int  # the author's time, which includes `clock_offset_ms`
    seq: int  # increases within an incarnation; a heartbeat older than one already received is dropped
    answers: int = 0  # acknowledges the receiver's latest heartbeat by its seq; 0 if none, or if relayed
    members: tuple[MemberRecord, ...] = ()  # the author's list; omitted if the receiver reported the same digest
    members_digest: int = 0  # of the author's list (see membership/records.py); 0 if not given
    buckets: tuple[BucketClocks, ...] = ()
    features_digest: int = 0  # of the nodes whose features the author knows; 0 if not given
    founding: FoundingState | None = None  # only while the author waits to found a cluster
    drops: int = 0  # of the author's holding; vectors from before a drop never count
    reach: bytes = b""  # a bit for each counted node, in name order: whether it is reached through the author
    passed_ms: int = 0  # to a spoke: a time that the clocks of all the other counted nodes have passed
    asks: bool = False  # on a spoke's link: the receiver should not skip its next heartbeat
    clock_offset_ms: int = 0  # by which the author corrects its wall clock; see timekeeper.py
    clock_trust: int = 0  # a `Trust` of that module


class JoinRequest(Message, frozen=True):
    """Asks a member to sponsor the sender. The reply is JoinAccept or Refuse."""

    node: str
    address: str
    holding: Holding | None = None  # the patterns that it wants, and its `drops`; None for everything


class JoinAccept(Message, frozen=True):
    """Confirms that the sponsor has durably recorded the joiner."""

    cluster: int
    members: tuple[MemberRecord, ...]
    buckets: tuple[str, ...]


class JoinDone(Message, frozen=True):
    """Reports that the joiner has every bucket complete and on disk."""

    node: str
    epoch: int  # the epoch at which it was admitted


class Pull(Message, frozen=True):
    """An anti-entropy request for everything in one bucket that `clock` does not cover."""

    transfer: int  # id chosen by the requester, unique per link and incarnation
    bucket: str
    clock: Clock
    scan_from: bytes | None = None  # to resume a snapshot transfer: the object prefix to continue after
    scan_clock: Clock = {}  # T0 of the snapshot to resume or, without `scan_from`, to complete
    packed: bool = False  # the requester can read packed records in a snapshot


class Part(Message, frozen=True):
    """One chunk of a transfer, or a fragment of a chunk (see sync/fragments.py).

    The last chunk of a delta carries the sender's version vector.
    """

    transfer: int
    bucket: str
    push: bool
    node: str  # sender
    start: int  # sender's incarnation
    number: int  # 0, 1, 2 ... within the transfer
    base: Clock  # chunk 0 only: the vector that the delta builds on; in a snapshot, the T0 of an earlier one
    rows: PackedRows
    last: bool
    target: Clock = {}  # last chunk only: the sender's version vector in the state that was read
    floor: Clock = {}  # the sender's GC horizon; last chunk only, but every chunk of a snapshot
    stamp_floor: int = 0  # last chunk only
    synced: Clock = {}  # last chunk only: the sender's durable version vector
    members: tuple[MemberRecord, ...] = ()  # last chunk only; omitted as in a heartbeat
    members_digest: int = 0  # last chunk of a pull only
    scan: bool = False  # a snapshot chunk: rows are in key order, and a later delta brings `target`
    scan_clock: Clock = {}  # T0, in every snapshot chunk; a snapshot with a `base` has only the changes since then
    scan_next: bytes = b""  # where the snapshot continues after this chunk
    writers: dict[int, str] = {}  # chunk 0 only: actor id -> node name, for the actors that `base` does not have
    leased: bool = False  # last chunk only: edge nodes have a lease on the bucket, so `synced` does not count for GC


class Credit(Message, frozen=True):
    """Acknowledges chunks up to `number`, and allows `window` more in flight.

    A push is always acknowledged. The last chunk of a pull is acknowledged only if the pull was large (`peers.BULK`).
    """

    transfer: int
    push: bool
    number: int
    window: int


class Abort(Message, frozen=True):
    """Cancels a transfer, from either side. Nothing of it has been or will be applied."""

    transfer: int
    push: bool  # True if it refers to a push by this message's receiver, which may then pull or resend
    code: str  # "stale_base", "below_floor", "busy", "bad", "gone", "catching_up", "features"
    text: str = ""


class RepairRequest(Message, frozen=True):
    """Requests specific rows to repair. Only a member whose version vector covers `clock` supplies them."""

    bucket: str
    clock: Clock
    keys: PackedRows  # keys only; the encoded rows are empty


class RepairReply(Message, frozen=True):
    """The rows for a RepairRequest, as stored. A key without a row does not exist on the sender."""

    bucket: str
    clock: Clock
    keys: PackedRows  # the requested keys; empty if the sender cannot help
    rows: PackedRows


class MembersUpdate(Message, frozen=True):
    """Changed member records, sent at once instead of with the next heartbeat."""

    members: tuple[MemberRecord, ...]


class Bye(Message, frozen=True):
    """Announces a graceful close or, with an epoch, asks the receiver to record that the sender has left."""

    reason: str
    epoch: int = 0  # of the leaving sender; with `start`, keeps a delayed copy from applying to a later one
    start: int = 0
    members: tuple[MemberRecord, ...] = ()  # the leaver's list, if it has handed its buckets over one by one


class HoldingQuery(Message, frozen=True):
    """Asks a member which of the buckets that the sender is loading it has, and to confirm those being given up."""

    round: int  # changes whenever earlier answers become useless
    members: tuple[MemberRecord, ...]  # the sender's list
    owed: tuple[BucketClocks, ...] = ()  # in `clock`, what another holder must have of each bucket being given up
    leaving: bool = False


class HoldingAnswer(Message, frozen=True):
    """The reply to HoldingQuery. The sender has the asker's record, and what it confirms, on disk."""

    round: int
    members: tuple[MemberRecord, ...]  # the sender's list; its own record says which of `buckets` it can serve
    buckets: tuple[str, ...] = ()
    confirmed: tuple[str, ...] = ()


class EdgeGrant(msgspec.Struct, frozen=True):
    """A server's terms for an edge session."""

    cluster: int
    lease_ms: int
    read: tuple[str, ...]  # patterns of the buckets that the edge node may read
    write: tuple[str, ...]  # and of those that it may also write


class EdgeBucket(msgspec.Struct, frozen=True):
    """The state of one bucket at one end of an edge session."""

    bucket: str
    clock: Clock = {}
    synced: Clock = {}
    floor: Clock = {}
    accepts: bool = True  # the author takes deltas
    offers: bool = False  # the author has more than it will push, so the receiver should fetch
    lost: bool = False  # from a server: the edge node has events that no server has, and cannot hand them over
    problem: str = ""  # why the author cannot serve or apply deltas now


class EdgeReport(Message, frozen=True):
    """The heartbeat of an edge session, with everything that has changed and has not been acknowledged."""

    session: int
    seq: int  # 1, 2, 3 ...; a report older than one already received is dropped
    answers: int = 0  # acknowledges the receiver's reports up to this seq
    asks: bool = False  # the receiver should answer at once
    more: bool = False  # some buckets did not fit
    actor: int = 0  # that the author writes under
    buckets: tuple[EdgeBucket, ...] = ()
    members: tuple[MemberRecord, ...] = ()  # from a server: its member list, if that has changed
    grant: EdgeGrant | None = None  # from a server, until it is acknowledged
    wall_ms: int = 0  # a server's corrected time, or an edge node's wall clock
    rescue_files: int = 0  # from an edge node: how many wait there for an operator


class EdgeFetch(Message, frozen=True):
    """Requests the delta for `since` or, if that exceeds `bytes_max`, one page of it. The reply is Part or Abort."""

    session: int
    transfer: int
    bucket: str
    since: Clock
    upto: Clock  # with `after`: the version vector at which the pages began
    after: bytes  # the key after which the page begins; b"" to start
    bytes_max: int


ALL_MESSAGES: tuple[type[Message], ...] = (
    Hello, Refuse, Announce, JoinRequest, JoinAccept, JoinDone, Pull, Part, Credit, Abort, RepairRequest, RepairReply,
    MembersUpdate, Bye, EdgeReport, EdgeFetch, HoldingQuery, HoldingAnswer,
)  # fmt: skip
