from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MemberState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MEMBER_STATE_UNSPECIFIED: _ClassVar[MemberState]
    MEMBER_STATE_JOINING: _ClassVar[MemberState]
    MEMBER_STATE_MEMBER: _ClassVar[MemberState]
    MEMBER_STATE_LEFT: _ClassVar[MemberState]
    MEMBER_STATE_EVICTED: _ClassVar[MemberState]
    MEMBER_STATE_EXPIRED: _ClassVar[MemberState]

class NodeState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NODE_STATE_UNSPECIFIED: _ClassVar[NodeState]
    NODE_STATE_MEMBER: _ClassVar[NodeState]
    NODE_STATE_JOINING: _ClassVar[NodeState]
    NODE_STATE_STARTING_OVER: _ClassVar[NodeState]
MEMBER_STATE_UNSPECIFIED: MemberState
MEMBER_STATE_JOINING: MemberState
MEMBER_STATE_MEMBER: MemberState
MEMBER_STATE_LEFT: MemberState
MEMBER_STATE_EVICTED: MemberState
MEMBER_STATE_EXPIRED: MemberState
NODE_STATE_UNSPECIFIED: NodeState
NODE_STATE_MEMBER: NodeState
NODE_STATE_JOINING: NodeState
NODE_STATE_STARTING_OVER: NodeState

class CallRequest(_message.Message):
    __slots__ = ("cluster", "caller", "epoch", "callee", "name", "body")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    CALLEE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    cluster: int
    caller: str
    epoch: int
    callee: str
    name: str
    body: bytes
    def __init__(self, cluster: _Optional[int] = ..., caller: _Optional[str] = ..., epoch: _Optional[int] = ..., callee: _Optional[str] = ..., name: _Optional[str] = ..., body: _Optional[bytes] = ...) -> None: ...

class CallResponse(_message.Message):
    __slots__ = ("body", "error", "message")
    BODY_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    body: bytes
    error: str
    message: str
    def __init__(self, body: _Optional[bytes] = ..., error: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class IntroduceRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class IntroduceResponse(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: str
    def __init__(self, node: _Optional[str] = ...) -> None: ...

class Frame(_message.Message):
    __slots__ = ("messages",)
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    def __init__(self, messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("hello", "refuse", "announce", "join_request", "join_accept", "join_done", "pull", "part", "credit", "abort", "repair_request", "repair_reply", "members_update", "bye", "edge_report", "edge_fetch", "holding_query", "holding_answer")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    REFUSE_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCE_FIELD_NUMBER: _ClassVar[int]
    JOIN_REQUEST_FIELD_NUMBER: _ClassVar[int]
    JOIN_ACCEPT_FIELD_NUMBER: _ClassVar[int]
    JOIN_DONE_FIELD_NUMBER: _ClassVar[int]
    PULL_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    ABORT_FIELD_NUMBER: _ClassVar[int]
    REPAIR_REQUEST_FIELD_NUMBER: _ClassVar[int]
    REPAIR_REPLY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_UPDATE_FIELD_NUMBER: _ClassVar[int]
    BYE_FIELD_NUMBER: _ClassVar[int]
    EDGE_REPORT_FIELD_NUMBER: _ClassVar[int]
    EDGE_FETCH_FIELD_NUMBER: _ClassVar[int]
    HOLDING_QUERY_FIELD_NUMBER: _ClassVar[int]
    HOLDING_ANSWER_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    refuse: Refuse
    announce: Announce
    join_request: JoinRequest
    join_accept: JoinAccept
    join_done: JoinDone
    pull: Pull
    part: Part
    credit: Credit
    abort: Abort
    repair_request: RepairRequest
    repair_reply: RepairReply
    members_update: MembersUpdate
    bye: Bye
    edge_report: EdgeReport
    edge_fetch: EdgeFetch
    holding_query: HoldingQuery
    holding_answer: HoldingAnswer
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., refuse: _Optional[_Union[Refuse, _Mapping]] = ..., announce: _Optional[_Union[Announce, _Mapping]] = ..., join_request: _Optional[_Union[JoinRequest, _Mapping]] = ..., join_accept: _Optional[_Union[JoinAccept, _Mapping]] = ..., join_done: _Optional[_Union[JoinDone, _Mapping]] = ..., pull: _Optional[_Union[Pull, _Mapping]] = ..., part: _Optional[_Union[Part, _Mapping]] = ..., credit: _Optional[_Union[Credit, _Mapping]] = ..., abort: _Optional[_Union[Abort, _Mapping]] = ..., repair_request: _Optional[_Union[RepairRequest, _Mapping]] = ..., repair_reply: _Optional[_Union[RepairReply, _Mapping]] = ..., members_update: _Optional[_Union[MembersUpdate, _Mapping]] = ..., bye: _Optional[_Union[Bye, _Mapping]] = ..., edge_report: _Optional[_Union[EdgeReport, _Mapping]] = ..., edge_fetch: _Optional[_Union[EdgeFetch, _Mapping]] = ..., holding_query: _Optional[_Union[HoldingQuery, _Mapping]] = ..., holding_answer: _Optional[_Union[HoldingAnswer, _Mapping]] = ...) -> None: ...

class Clock(_message.Message):
    __slots__ = ("actors", "seqs")
    ACTORS_FIELD_NUMBER: _ClassVar[int]
    SEQS_FIELD_NUMBER: _ClassVar[int]
    actors: _containers.RepeatedScalarFieldContainer[int]
    seqs: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, actors: _Optional[_Iterable[int]] = ..., seqs: _Optional[_Iterable[int]] = ...) -> None: ...

class MemberRecord(_message.Message):
    __slots__ = ("node", "epoch", "state", "address", "start", "revision", "ballot", "features", "same_features", "holding")
    NODE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    SAME_FEATURES_FIELD_NUMBER: _ClassVar[int]
    HOLDING_FIELD_NUMBER: _ClassVar[int]
    node: str
    epoch: int
    state: MemberState
    address: str
    start: int
    revision: int
    ballot: Ballot
    features: str
    same_features: bool
    holding: Holding
    def __init__(self, node: _Optional[str] = ..., epoch: _Optional[int] = ..., state: _Optional[_Union[MemberState, str]] = ..., address: _Optional[str] = ..., start: _Optional[int] = ..., revision: _Optional[int] = ..., ballot: _Optional[_Union[Ballot, _Mapping]] = ..., features: _Optional[str] = ..., same_features: bool = ..., holding: _Optional[_Union[Holding, _Mapping]] = ...) -> None: ...

class Holding(_message.Message):
    __slots__ = ("wanted", "ready", "serial", "drops", "lost")
    WANTED_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    DROPS_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    wanted: str
    ready: str
    serial: int
    drops: int
    lost: str
    def __init__(self, wanted: _Optional[str] = ..., ready: _Optional[str] = ..., serial: _Optional[int] = ..., drops: _Optional[int] = ..., lost: _Optional[str] = ...) -> None: ...

class Ballot(_message.Message):
    __slots__ = ("proposer", "epoch", "start", "number", "victim", "victim_epoch", "config", "absent")
    PROPOSER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    VICTIM_FIELD_NUMBER: _ClassVar[int]
    VICTIM_EPOCH_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    proposer: str
    epoch: int
    start: int
    number: int
    victim: str
    victim_epoch: int
    config: int
    absent: int
    def __init__(self, proposer: _Optional[str] = ..., epoch: _Optional[int] = ..., start: _Optional[int] = ..., number: _Optional[int] = ..., victim: _Optional[str] = ..., victim_epoch: _Optional[int] = ..., config: _Optional[int] = ..., absent: _Optional[int] = ...) -> None: ...

class PackedRows(_message.Message):
    __slots__ = ("actors", "count", "keys", "images", "compressed", "records", "record_rows")
    ACTORS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    IMAGES_FIELD_NUMBER: _ClassVar[int]
    COMPRESSED_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    RECORD_ROWS_FIELD_NUMBER: _ClassVar[int]
    actors: _containers.RepeatedScalarFieldContainer[int]
    count: int
    keys: bytes
    images: bytes
    compressed: int
    records: bytes
    record_rows: int
    def __init__(self, actors: _Optional[_Iterable[int]] = ..., count: _Optional[int] = ..., keys: _Optional[bytes] = ..., images: _Optional[bytes] = ..., compressed: _Optional[int] = ..., records: _Optional[bytes] = ..., record_rows: _Optional[int] = ...) -> None: ...

class Writers(_message.Message):
    __slots__ = ("actors", "positions", "nodes")
    ACTORS_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    actors: _containers.RepeatedScalarFieldContainer[int]
    positions: _containers.RepeatedScalarFieldContainer[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, actors: _Optional[_Iterable[int]] = ..., positions: _Optional[_Iterable[int]] = ..., nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class Setting(_message.Message):
    __slots__ = ("name", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: int
    def __init__(self, name: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("node", "cluster", "start", "instance", "actor", "address", "state", "protocol_min", "protocol_max", "kinds", "settings", "wall_ms", "members", "members_digest", "zstd", "features", "edge")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MIN_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MAX_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    ZSTD_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    node: str
    cluster: int
    start: int
    instance: int
    actor: int
    address: str
    state: NodeState
    protocol_min: int
    protocol_max: int
    kinds: _containers.RepeatedScalarFieldContainer[int]
    settings: _containers.RepeatedCompositeFieldContainer[Setting]
    wall_ms: int
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    members_digest: int
    zstd: bool
    features: str
    edge: EdgeRequest
    def __init__(self, node: _Optional[str] = ..., cluster: _Optional[int] = ..., start: _Optional[int] = ..., instance: _Optional[int] = ..., actor: _Optional[int] = ..., address: _Optional[str] = ..., state: _Optional[_Union[NodeState, str]] = ..., protocol_min: _Optional[int] = ..., protocol_max: _Optional[int] = ..., kinds: _Optional[_Iterable[int]] = ..., settings: _Optional[_Iterable[_Union[Setting, _Mapping]]] = ..., wall_ms: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., members_digest: _Optional[int] = ..., zstd: bool = ..., features: _Optional[str] = ..., edge: _Optional[_Union[EdgeRequest, _Mapping]] = ...) -> None: ...

class Refuse(_message.Message):
    __slots__ = ("code", "text", "hint", "start")
    CODE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    code: str
    text: str
    hint: str
    start: int
    def __init__(self, code: _Optional[str] = ..., text: _Optional[str] = ..., hint: _Optional[str] = ..., start: _Optional[int] = ...) -> None: ...

class Bye(_message.Message):
    __slots__ = ("reason", "epoch", "start", "members")
    REASON_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    reason: str
    epoch: int
    start: int
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    def __init__(self, reason: _Optional[str] = ..., epoch: _Optional[int] = ..., start: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ...) -> None: ...

class BucketClocks(_message.Message):
    __slots__ = ("bucket", "clock", "synced", "whole", "leased", "stable")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    SYNCED_FIELD_NUMBER: _ClassVar[int]
    WHOLE_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    STABLE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    clock: Clock
    synced: Clock
    whole: bool
    leased: Clock
    stable: Clock
    def __init__(self, bucket: _Optional[str] = ..., clock: _Optional[_Union[Clock, _Mapping]] = ..., synced: _Optional[_Union[Clock, _Mapping]] = ..., whole: bool = ..., leased: _Optional[_Union[Clock, _Mapping]] = ..., stable: _Optional[_Union[Clock, _Mapping]] = ...) -> None: ...

class Announce(_message.Message):
    __slots__ = ("node", "start", "actor", "wall_ms", "seq", "answers", "members", "buckets", "members_digest", "features_digest", "founding", "reach", "passed_ms", "asks", "drops", "clock_offset_ms", "clock_trust")
    NODE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    FEATURES_DIGEST_FIELD_NUMBER: _ClassVar[int]
    FOUNDING_FIELD_NUMBER: _ClassVar[int]
    REACH_FIELD_NUMBER: _ClassVar[int]
    PASSED_MS_FIELD_NUMBER: _ClassVar[int]
    ASKS_FIELD_NUMBER: _ClassVar[int]
    DROPS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_OFFSET_MS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_TRUST_FIELD_NUMBER: _ClassVar[int]
    node: str
    start: int
    actor: int
    wall_ms: int
    seq: int
    answers: int
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    buckets: _containers.RepeatedCompositeFieldContainer[BucketClocks]
    members_digest: int
    features_digest: int
    founding: FoundingState
    reach: bytes
    passed_ms: int
    asks: bool
    drops: int
    clock_offset_ms: int
    clock_trust: int
    def __init__(self, node: _Optional[str] = ..., start: _Optional[int] = ..., actor: _Optional[int] = ..., wall_ms: _Optional[int] = ..., seq: _Optional[int] = ..., answers: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., buckets: _Optional[_Iterable[_Union[BucketClocks, _Mapping]]] = ..., members_digest: _Optional[int] = ..., features_digest: _Optional[int] = ..., founding: _Optional[_Union[FoundingState, _Mapping]] = ..., reach: _Optional[bytes] = ..., passed_ms: _Optional[int] = ..., asks: bool = ..., drops: _Optional[int] = ..., clock_offset_ms: _Optional[int] = ..., clock_trust: _Optional[int] = ...) -> None: ...

class FoundingState(_message.Message):
    __slots__ = ("expect", "proposal", "candidate", "vote", "withdrawn")
    EXPECT_FIELD_NUMBER: _ClassVar[int]
    PROPOSAL_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    VOTE_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    expect: int
    proposal: int
    candidate: str
    vote: int
    withdrawn: int
    def __init__(self, expect: _Optional[int] = ..., proposal: _Optional[int] = ..., candidate: _Optional[str] = ..., vote: _Optional[int] = ..., withdrawn: _Optional[int] = ...) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("node", "address", "holding")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HOLDING_FIELD_NUMBER: _ClassVar[int]
    node: str
    address: str
    holding: Holding
    def __init__(self, node: _Optional[str] = ..., address: _Optional[str] = ..., holding: _Optional[_Union[Holding, _Mapping]] = ...) -> None: ...

class JoinAccept(_message.Message):
    __slots__ = ("cluster", "members", "buckets")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    cluster: int
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    buckets: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., buckets: _Optional[_Iterable[str]] = ...) -> None: ...

class JoinDone(_message.Message):
    __slots__ = ("node", "epoch")
    NODE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    node: str
    epoch: int
    def __init__(self, node: _Optional[str] = ..., epoch: _Optional[int] = ...) -> None: ...

class MembersUpdate(_message.Message):
    __slots__ = ("members",)
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    def __init__(self, members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ...) -> None: ...

class HoldingQuery(_message.Message):
    __slots__ = ("round", "members", "owed", "leaving")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    OWED_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    round: int
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    owed: _containers.RepeatedCompositeFieldContainer[BucketClocks]
    leaving: bool
    def __init__(self, round: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., owed: _Optional[_Iterable[_Union[BucketClocks, _Mapping]]] = ..., leaving: bool = ...) -> None: ...

class HoldingAnswer(_message.Message):
    __slots__ = ("round", "members", "buckets", "confirmed")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    round: int
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    buckets: str
    confirmed: str
    def __init__(self, round: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., buckets: _Optional[str] = ..., confirmed: _Optional[str] = ...) -> None: ...

class Pull(_message.Message):
    __slots__ = ("transfer", "bucket", "clock", "scan_from", "scan_clock", "packed")
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    SCAN_FROM_FIELD_NUMBER: _ClassVar[int]
    SCAN_CLOCK_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    transfer: int
    bucket: str
    clock: Clock
    scan_from: bytes
    scan_clock: Clock
    packed: bool
    def __init__(self, transfer: _Optional[int] = ..., bucket: _Optional[str] = ..., clock: _Optional[_Union[Clock, _Mapping]] = ..., scan_from: _Optional[bytes] = ..., scan_clock: _Optional[_Union[Clock, _Mapping]] = ..., packed: bool = ...) -> None: ...

class Part(_message.Message):
    __slots__ = ("transfer", "bucket", "push", "node", "start", "number", "base", "rows", "last", "target", "floor", "stamp_floor", "synced", "members", "scan", "scan_clock", "scan_next", "members_digest", "writers", "leased")
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    PUSH_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    FLOOR_FIELD_NUMBER: _ClassVar[int]
    STAMP_FLOOR_FIELD_NUMBER: _ClassVar[int]
    SYNCED_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    SCAN_CLOCK_FIELD_NUMBER: _ClassVar[int]
    SCAN_NEXT_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    transfer: int
    bucket: str
    push: bool
    node: str
    start: int
    number: int
    base: Clock
    rows: PackedRows
    last: bool
    target: Clock
    floor: Clock
    stamp_floor: int
    synced: Clock
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    scan: bool
    scan_clock: Clock
    scan_next: bytes
    members_digest: int
    writers: Writers
    leased: bool
    def __init__(self, transfer: _Optional[int] = ..., bucket: _Optional[str] = ..., push: bool = ..., node: _Optional[str] = ..., start: _Optional[int] = ..., number: _Optional[int] = ..., base: _Optional[_Union[Clock, _Mapping]] = ..., rows: _Optional[_Union[PackedRows, _Mapping]] = ..., last: bool = ..., target: _Optional[_Union[Clock, _Mapping]] = ..., floor: _Optional[_Union[Clock, _Mapping]] = ..., stamp_floor: _Optional[int] = ..., synced: _Optional[_Union[Clock, _Mapping]] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., scan: bool = ..., scan_clock: _Optional[_Union[Clock, _Mapping]] = ..., scan_next: _Optional[bytes] = ..., members_digest: _Optional[int] = ..., writers: _Optional[_Union[Writers, _Mapping]] = ..., leased: bool = ...) -> None: ...

class Credit(_message.Message):
    __slots__ = ("transfer", "push", "number", "window")
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    PUSH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    transfer: int
    push: bool
    number: int
    window: int
    def __init__(self, transfer: _Optional[int] = ..., push: bool = ..., number: _Optional[int] = ..., window: _Optional[int] = ...) -> None: ...

class Abort(_message.Message):
    __slots__ = ("transfer", "push", "code", "text")
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    PUSH_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    transfer: int
    push: bool
    code: str
    text: str
    def __init__(self, transfer: _Optional[int] = ..., push: bool = ..., code: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class EdgeRequest(_message.Message):
    __slots__ = ("session", "patterns", "prioritized", "priorities", "lease_ms", "interval_ms", "release")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    PRIORITIZED_FIELD_NUMBER: _ClassVar[int]
    PRIORITIES_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    session: int
    patterns: _containers.RepeatedScalarFieldContainer[str]
    prioritized: _containers.RepeatedScalarFieldContainer[str]
    priorities: _containers.RepeatedScalarFieldContainer[int]
    lease_ms: int
    interval_ms: int
    release: bool
    def __init__(self, session: _Optional[int] = ..., patterns: _Optional[_Iterable[str]] = ..., prioritized: _Optional[_Iterable[str]] = ..., priorities: _Optional[_Iterable[int]] = ..., lease_ms: _Optional[int] = ..., interval_ms: _Optional[int] = ..., release: bool = ...) -> None: ...

class EdgeGrant(_message.Message):
    __slots__ = ("cluster", "lease_ms", "read", "write")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    cluster: int
    lease_ms: int
    read: _containers.RepeatedScalarFieldContainer[str]
    write: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster: _Optional[int] = ..., lease_ms: _Optional[int] = ..., read: _Optional[_Iterable[str]] = ..., write: _Optional[_Iterable[str]] = ...) -> None: ...

class EdgeBucket(_message.Message):
    __slots__ = ("bucket", "clock", "unsynced", "synced", "floor", "refuses", "offers", "lost", "problem")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    UNSYNCED_FIELD_NUMBER: _ClassVar[int]
    SYNCED_FIELD_NUMBER: _ClassVar[int]
    FLOOR_FIELD_NUMBER: _ClassVar[int]
    REFUSES_FIELD_NUMBER: _ClassVar[int]
    OFFERS_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    clock: Clock
    unsynced: bool
    synced: Clock
    floor: Clock
    refuses: bool
    offers: bool
    lost: bool
    problem: str
    def __init__(self, bucket: _Optional[str] = ..., clock: _Optional[_Union[Clock, _Mapping]] = ..., unsynced: bool = ..., synced: _Optional[_Union[Clock, _Mapping]] = ..., floor: _Optional[_Union[Clock, _Mapping]] = ..., refuses: bool = ..., offers: bool = ..., lost: bool = ..., problem: _Optional[str] = ...) -> None: ...

class EdgeReport(_message.Message):
    __slots__ = ("session", "seq", "answers", "asks", "more", "actor", "buckets", "members", "grant", "wall_ms", "rescue_files")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    ASKS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    RESCUE_FILES_FIELD_NUMBER: _ClassVar[int]
    session: int
    seq: int
    answers: int
    asks: bool
    more: bool
    actor: int
    buckets: _containers.RepeatedCompositeFieldContainer[EdgeBucket]
    members: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    grant: EdgeGrant
    wall_ms: int
    rescue_files: int
    def __init__(self, session: _Optional[int] = ..., seq: _Optional[int] = ..., answers: _Optional[int] = ..., asks: bool = ..., more: bool = ..., actor: _Optional[int] = ..., buckets: _Optional[_Iterable[_Union[EdgeBucket, _Mapping]]] = ..., members: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., grant: _Optional[_Union[EdgeGrant, _Mapping]] = ..., wall_ms: _Optional[int] = ..., rescue_files: _Optional[int] = ...) -> None: ...

class EdgeFetch(_message.Message):
    __slots__ = ("session", "transfer", "bucket", "since", "upto", "after", "bytes_max")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    session: int
    transfer: int
    bucket: str
    since: Clock
    upto: Clock
    after: bytes
    bytes_max: int
    def __init__(self, session: _Optional[int] = ..., transfer: _Optional[int] = ..., bucket: _Optional[str] = ..., since: _Optional[_Union[Clock, _Mapping]] = ..., upto: _Optional[_Union[Clock, _Mapping]] = ..., after: _Optional[bytes] = ..., bytes_max: _Optional[int] = ...) -> None: ...

class RepairRequest(_message.Message):
    __slots__ = ("bucket", "clock", "keys")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    clock: Clock
    keys: PackedRows
    def __init__(self, bucket: _Optional[str] = ..., clock: _Optional[_Union[Clock, _Mapping]] = ..., keys: _Optional[_Union[PackedRows, _Mapping]] = ...) -> None: ...

class RepairReply(_message.Message):
    __slots__ = ("bucket", "clock", "keys", "rows")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    clock: Clock
    keys: PackedRows
    rows: PackedRows
    def __init__(self, bucket: _Optional[str] = ..., clock: _Optional[_Union[Clock, _Mapping]] = ..., keys: _Optional[_Union[PackedRows, _Mapping]] = ..., rows: _Optional[_Union[PackedRows, _Mapping]] = ...) -> None: ...
