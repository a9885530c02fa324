from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Value(_message.Message):
    __slots__ = ("none", "boolean", "integer", "big_integer", "real", "text", "binary", "list", "tuple", "set", "dict", "timestamp", "decimal", "uuid", "packed", "date", "time", "duration", "frozen_set")
    NONE_FIELD_NUMBER: _ClassVar[int]
    BOOLEAN_FIELD_NUMBER: _ClassVar[int]
    INTEGER_FIELD_NUMBER: _ClassVar[int]
    BIG_INTEGER_FIELD_NUMBER: _ClassVar[int]
    REAL_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    BINARY_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    TUPLE_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    DICT_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    DECIMAL_FIELD_NUMBER: _ClassVar[int]
    UUID_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    DATE_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    DURATION_FIELD_NUMBER: _ClassVar[int]
    FROZEN_SET_FIELD_NUMBER: _ClassVar[int]
    none: bool
    boolean: bool
    integer: int
    big_integer: str
    real: float
    text: str
    binary: bytes
    list: Values
    tuple: Values
    set: Values
    dict: Fields
    timestamp: str
    decimal: str
    uuid: bytes
    packed: bytes
    date: str
    time: str
    duration: Duration
    frozen_set: Values
    def __init__(self, none: bool = ..., boolean: bool = ..., integer: _Optional[int] = ..., big_integer: _Optional[str] = ..., real: _Optional[float] = ..., text: _Optional[str] = ..., binary: _Optional[bytes] = ..., list: _Optional[_Union[Values, _Mapping]] = ..., tuple: _Optional[_Union[Values, _Mapping]] = ..., set: _Optional[_Union[Values, _Mapping]] = ..., dict: _Optional[_Union[Fields, _Mapping]] = ..., timestamp: _Optional[str] = ..., decimal: _Optional[str] = ..., uuid: _Optional[bytes] = ..., packed: _Optional[bytes] = ..., date: _Optional[str] = ..., time: _Optional[str] = ..., duration: _Optional[_Union[Duration, _Mapping]] = ..., frozen_set: _Optional[_Union[Values, _Mapping]] = ...) -> None: ...

class Duration(_message.Message):
    __slots__ = ("seconds", "microseconds")
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    MICROSECONDS_FIELD_NUMBER: _ClassVar[int]
    seconds: int
    microseconds: int
    def __init__(self, seconds: _Optional[int] = ..., microseconds: _Optional[int] = ...) -> None: ...

class Values(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedCompositeFieldContainer[Value]
    def __init__(self, values: _Optional[_Iterable[_Union[Value, _Mapping]]] = ...) -> None: ...

class Fields(_message.Message):
    __slots__ = ("fields",)
    class FieldsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Value
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.MessageMap[str, Value]
    def __init__(self, fields: _Optional[_Mapping[str, Value]] = ...) -> None: ...

class Place(_message.Message):
    __slots__ = ("key", "path", "type")
    KEY_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    key: str
    path: _containers.RepeatedScalarFieldContainer[str]
    type: str
    def __init__(self, key: _Optional[str] = ..., path: _Optional[_Iterable[str]] = ..., type: _Optional[str] = ...) -> None: ...

class DescribeRequest(_message.Message):
    __slots__ = ("bucket", "all_buckets", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    ALL_BUCKETS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    all_buckets: bool
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., all_buckets: bool = ..., instance: _Optional[int] = ...) -> None: ...

class DescribeResponse(_message.Message):
    __slots__ = ("node", "cluster", "version", "state", "depth_max", "key_bytes_max", "value_bytes_max", "batch_bytes_max", "message_bytes_max", "buckets", "instance", "store", "partial", "members", "shares")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    DEPTH_MAX_FIELD_NUMBER: _ClassVar[int]
    KEY_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    BATCH_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    node: str
    cluster: int
    version: str
    state: str
    depth_max: int
    key_bytes_max: int
    value_bytes_max: int
    batch_bytes_max: int
    message_bytes_max: int
    buckets: _containers.RepeatedScalarFieldContainer[str]
    instance: int
    store: int
    partial: bool
    members: _containers.RepeatedCompositeFieldContainer[Endpoint]
    shares: _containers.RepeatedCompositeFieldContainer[Share]
    def __init__(self, node: _Optional[str] = ..., cluster: _Optional[int] = ..., version: _Optional[str] = ..., state: _Optional[str] = ..., depth_max: _Optional[int] = ..., key_bytes_max: _Optional[int] = ..., value_bytes_max: _Optional[int] = ..., batch_bytes_max: _Optional[int] = ..., message_bytes_max: _Optional[int] = ..., buckets: _Optional[_Iterable[str]] = ..., instance: _Optional[int] = ..., store: _Optional[int] = ..., partial: bool = ..., members: _Optional[_Iterable[_Union[Endpoint, _Mapping]]] = ..., shares: _Optional[_Iterable[_Union[Share, _Mapping]]] = ...) -> None: ...

class Endpoint(_message.Message):
    __slots__ = ("node", "address")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    node: str
    address: str
    def __init__(self, node: _Optional[str] = ..., address: _Optional[str] = ...) -> None: ...

class Share(_message.Message):
    __slots__ = ("holders",)
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    holders: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, holders: _Optional[_Iterable[str]] = ...) -> None: ...

class Operation(_message.Message):
    __slots__ = ("place", "verb", "argument", "arguments")
    PLACE_FIELD_NUMBER: _ClassVar[int]
    VERB_FIELD_NUMBER: _ClassVar[int]
    ARGUMENT_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    place: Place
    verb: str
    argument: Value
    arguments: Values
    def __init__(self, place: _Optional[_Union[Place, _Mapping]] = ..., verb: _Optional[str] = ..., argument: _Optional[_Union[Value, _Mapping]] = ..., arguments: _Optional[_Union[Values, _Mapping]] = ...) -> None: ...

class ApplyRequest(_message.Message):
    __slots__ = ("bucket", "operations", "request_id", "sync", "after", "without_token", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SYNC_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_TOKEN_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    operations: _containers.RepeatedCompositeFieldContainer[Operation]
    request_id: str
    sync: bool
    after: str
    without_token: bool
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., operations: _Optional[_Iterable[_Union[Operation, _Mapping]]] = ..., request_id: _Optional[str] = ..., sync: bool = ..., after: _Optional[str] = ..., without_token: bool = ..., instance: _Optional[int] = ...) -> None: ...

class ApplyResponse(_message.Message):
    __slots__ = ("token", "repeated", "error", "result")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPEATED_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    token: str
    repeated: bool
    error: Error
    result: Value
    def __init__(self, token: _Optional[str] = ..., repeated: bool = ..., error: _Optional[_Union[Error, _Mapping]] = ..., result: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...

class ReadRequest(_message.Message):
    __slots__ = ("bucket", "queries", "after", "packed", "token", "lock", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    QUERIES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    queries: _containers.RepeatedCompositeFieldContainer[Query]
    after: str
    packed: bool
    token: bool
    lock: Lock
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., queries: _Optional[_Iterable[_Union[Query, _Mapping]]] = ..., after: _Optional[str] = ..., packed: bool = ..., token: bool = ..., lock: _Optional[_Union[Lock, _Mapping]] = ..., instance: _Optional[int] = ...) -> None: ...

class Lock(_message.Message):
    __slots__ = ("key", "owner", "release")
    KEY_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    key: str
    owner: str
    release: bool
    def __init__(self, key: _Optional[str] = ..., owner: _Optional[str] = ..., release: bool = ...) -> None: ...

class Query(_message.Message):
    __slots__ = ("place", "value", "exists", "contains", "count", "elements", "fields", "view")
    PLACE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    CONTAINS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    place: Place
    value: bool
    exists: bool
    contains: Value
    count: bool
    elements: Page
    fields: bool
    view: str
    def __init__(self, place: _Optional[_Union[Place, _Mapping]] = ..., value: bool = ..., exists: bool = ..., contains: _Optional[_Union[Value, _Mapping]] = ..., count: bool = ..., elements: _Optional[_Union[Page, _Mapping]] = ..., fields: bool = ..., view: _Optional[str] = ...) -> None: ...

class Page(_message.Message):
    __slots__ = ("after", "limit")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    after: bytes
    limit: int
    def __init__(self, after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ReadResponse(_message.Message):
    __slots__ = ("results", "token")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[Result]
    token: str
    def __init__(self, results: _Optional[_Iterable[_Union[Result, _Mapping]]] = ..., token: _Optional[str] = ...) -> None: ...

class Result(_message.Message):
    __slots__ = ("value", "truth", "count", "elements", "fields", "objects")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TRUTH_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    value: Value
    truth: bool
    count: int
    elements: Elements
    fields: Names
    objects: Objects
    def __init__(self, value: _Optional[_Union[Value, _Mapping]] = ..., truth: bool = ..., count: _Optional[int] = ..., elements: _Optional[_Union[Elements, _Mapping]] = ..., fields: _Optional[_Union[Names, _Mapping]] = ..., objects: _Optional[_Union[Objects, _Mapping]] = ...) -> None: ...

class Elements(_message.Message):
    __slots__ = ("elements", "cursor")
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    elements: _containers.RepeatedCompositeFieldContainer[Value]
    cursor: bytes
    def __init__(self, elements: _Optional[_Iterable[_Union[Value, _Mapping]]] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class Names(_message.Message):
    __slots__ = ("names",)
    NAMES_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, names: _Optional[_Iterable[str]] = ...) -> None: ...

class Objects(_message.Message):
    __slots__ = ("items",)
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[Item]
    def __init__(self, items: _Optional[_Iterable[_Union[Item, _Mapping]]] = ...) -> None: ...

class Item(_message.Message):
    __slots__ = ("key", "type", "value", "omitted")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    key: str
    type: str
    value: Value
    omitted: bool
    def __init__(self, key: _Optional[str] = ..., type: _Optional[str] = ..., value: _Optional[_Union[Value, _Mapping]] = ..., omitted: bool = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("bucket", "prefix", "cursor", "limit", "keys_only", "type", "after", "packed", "start", "stop", "reverse", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    prefix: str
    cursor: bytes
    limit: int
    keys_only: bool
    type: str
    after: str
    packed: bool
    start: str
    stop: str
    reverse: bool
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., prefix: _Optional[str] = ..., cursor: _Optional[bytes] = ..., limit: _Optional[int] = ..., keys_only: bool = ..., type: _Optional[str] = ..., after: _Optional[str] = ..., packed: bool = ..., start: _Optional[str] = ..., stop: _Optional[str] = ..., reverse: bool = ..., instance: _Optional[int] = ...) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ("items", "cursor", "deadlines", "ranged", "last")
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    DEADLINES_FIELD_NUMBER: _ClassVar[int]
    RANGED_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[Item]
    cursor: bytes
    deadlines: bool
    ranged: bool
    last: bool
    def __init__(self, items: _Optional[_Iterable[_Union[Item, _Mapping]]] = ..., cursor: _Optional[bytes] = ..., deadlines: bool = ..., ranged: bool = ..., last: bool = ...) -> None: ...

class SingleCall(_message.Message):
    __slots__ = ("method", "request")
    METHOD_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    method: str
    request: bytes
    def __init__(self, method: _Optional[str] = ..., request: _Optional[bytes] = ...) -> None: ...

class SingleReply(_message.Message):
    __slots__ = ("response", "error")
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    response: bytes
    error: Error
    def __init__(self, response: _Optional[bytes] = ..., error: _Optional[_Union[Error, _Mapping]] = ...) -> None: ...

class SqlRequest(_message.Message):
    __slots__ = ("bucket", "query", "parameters", "named_parameters", "timeout_ms", "after", "packed", "token", "live", "version", "digest", "wait_ms", "instance")
    class NamedParametersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Value
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    NAMED_PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LIVE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    query: str
    parameters: _containers.RepeatedCompositeFieldContainer[Value]
    named_parameters: _containers.MessageMap[str, Value]
    timeout_ms: int
    after: str
    packed: bool
    token: bool
    live: bool
    version: bytes
    digest: bytes
    wait_ms: int
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., query: _Optional[str] = ..., parameters: _Optional[_Iterable[_Union[Value, _Mapping]]] = ..., named_parameters: _Optional[_Mapping[str, Value]] = ..., timeout_ms: _Optional[int] = ..., after: _Optional[str] = ..., packed: bool = ..., token: bool = ..., live: bool = ..., version: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., wait_ms: _Optional[int] = ..., instance: _Optional[int] = ...) -> None: ...

class SqlResponse(_message.Message):
    __slots__ = ("columns", "rows", "token", "version", "digest", "unchanged", "warnings")
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    columns: _containers.RepeatedScalarFieldContainer[str]
    rows: _containers.RepeatedCompositeFieldContainer[Value]
    token: str
    version: bytes
    digest: bytes
    unchanged: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, columns: _Optional[_Iterable[str]] = ..., rows: _Optional[_Iterable[_Union[Value, _Mapping]]] = ..., token: _Optional[str] = ..., version: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., unchanged: bool = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class IndexRequest(_message.Message):
    __slots__ = ("bucket", "table", "fields", "drop", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    DROP_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    table: str
    fields: _containers.RepeatedScalarFieldContainer[str]
    drop: bool
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., table: _Optional[str] = ..., fields: _Optional[_Iterable[str]] = ..., drop: bool = ..., instance: _Optional[int] = ...) -> None: ...

class IndexResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("bucket", "all_buckets", "prefix", "after", "no_values", "packed", "heartbeat_ms", "records", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    ALL_BUCKETS_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    NO_VALUES_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_MS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    all_buckets: bool
    prefix: str
    after: str
    no_values: bool
    packed: bool
    heartbeat_ms: int
    records: bool
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., all_buckets: bool = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., no_values: bool = ..., packed: bool = ..., heartbeat_ms: _Optional[int] = ..., records: bool = ..., instance: _Optional[int] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("changes", "token")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    token: str
    def __init__(self, changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., token: _Optional[str] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("bucket", "place", "value", "deleted", "omitted", "node", "time_ms", "time_exact")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_EXACT_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    place: Place
    value: Value
    deleted: bool
    omitted: bool
    node: str
    time_ms: int
    time_exact: bool
    def __init__(self, bucket: _Optional[str] = ..., place: _Optional[_Union[Place, _Mapping]] = ..., value: _Optional[_Union[Value, _Mapping]] = ..., deleted: bool = ..., omitted: bool = ..., node: _Optional[str] = ..., time_ms: _Optional[int] = ..., time_exact: bool = ...) -> None: ...

class ConsumeRequest(_message.Message):
    __slots__ = ("bucket", "name", "prefix", "cursor", "delivered", "reader", "wait_ms", "batch_size", "records", "no_values", "no_snapshot", "packed", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    DELIVERED_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    BATCH_SIZE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NO_VALUES_FIELD_NUMBER: _ClassVar[int]
    NO_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    name: str
    prefix: str
    cursor: bytes
    delivered: bytes
    reader: int
    wait_ms: int
    batch_size: int
    records: bool
    no_values: bool
    no_snapshot: bool
    packed: bool
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., name: _Optional[str] = ..., prefix: _Optional[str] = ..., cursor: _Optional[bytes] = ..., delivered: _Optional[bytes] = ..., reader: _Optional[int] = ..., wait_ms: _Optional[int] = ..., batch_size: _Optional[int] = ..., records: bool = ..., no_values: bool = ..., no_snapshot: bool = ..., packed: bool = ..., instance: _Optional[int] = ...) -> None: ...

class ConsumeResponse(_message.Message):
    __slots__ = ("cursor", "reader", "batch", "changes", "snapshot", "snapshot_start", "snapshot_end", "more")
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_START_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_END_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    cursor: bytes
    reader: int
    batch: bool
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    snapshot: bool
    snapshot_start: bool
    snapshot_end: bool
    more: bool
    def __init__(self, cursor: _Optional[bytes] = ..., reader: _Optional[int] = ..., batch: bool = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., snapshot: bool = ..., snapshot_start: bool = ..., snapshot_end: bool = ..., more: bool = ...) -> None: ...

class ConsumersRequest(_message.Message):
    __slots__ = ("bucket", "name", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    name: str
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., name: _Optional[str] = ..., instance: _Optional[int] = ...) -> None: ...

class ConsumersResponse(_message.Message):
    __slots__ = ("consumers",)
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    consumers: _containers.RepeatedCompositeFieldContainer[Consumer]
    def __init__(self, consumers: _Optional[_Iterable[_Union[Consumer, _Mapping]]] = ...) -> None: ...

class Consumer(_message.Message):
    __slots__ = ("bucket", "name", "prefix", "state", "lag", "lag_exact", "committed_seconds_ago")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    LAG_EXACT_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_SECONDS_AGO_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    name: str
    prefix: str
    state: str
    lag: int
    lag_exact: bool
    committed_seconds_ago: float
    def __init__(self, bucket: _Optional[str] = ..., name: _Optional[str] = ..., prefix: _Optional[str] = ..., state: _Optional[str] = ..., lag: _Optional[int] = ..., lag_exact: bool = ..., committed_seconds_ago: _Optional[float] = ...) -> None: ...

class WaitForRequest(_message.Message):
    __slots__ = ("token", "timeout_ms", "bucket", "instance")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    token: str
    timeout_ms: int
    bucket: str
    instance: int
    def __init__(self, token: _Optional[str] = ..., timeout_ms: _Optional[int] = ..., bucket: _Optional[str] = ..., instance: _Optional[int] = ...) -> None: ...

class WaitForResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PositionRequest(_message.Message):
    __slots__ = ("buckets", "sync", "instance")
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    SYNC_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    buckets: _containers.RepeatedScalarFieldContainer[str]
    sync: bool
    instance: int
    def __init__(self, buckets: _Optional[_Iterable[str]] = ..., sync: bool = ..., instance: _Optional[int] = ...) -> None: ...

class PositionResponse(_message.Message):
    __slots__ = ("token", "digest", "buckets")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    token: str
    digest: bytes
    buckets: _containers.RepeatedCompositeFieldContainer[BucketPosition]
    def __init__(self, token: _Optional[str] = ..., digest: _Optional[bytes] = ..., buckets: _Optional[_Iterable[_Union[BucketPosition, _Mapping]]] = ...) -> None: ...

class BucketPosition(_message.Message):
    __slots__ = ("bucket", "digest", "actors", "seqs")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    ACTORS_FIELD_NUMBER: _ClassVar[int]
    SEQS_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    digest: bytes
    actors: _containers.RepeatedScalarFieldContainer[int]
    seqs: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, bucket: _Optional[str] = ..., digest: _Optional[bytes] = ..., actors: _Optional[_Iterable[int]] = ..., seqs: _Optional[_Iterable[int]] = ...) -> None: ...

class SyncStateRequest(_message.Message):
    __slots__ = ("bucket", "pending", "staleness", "unsent_after", "instance")
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    UNSENT_AFTER_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    bucket: str
    pending: bool
    staleness: bool
    unsent_after: str
    instance: int
    def __init__(self, bucket: _Optional[str] = ..., pending: bool = ..., staleness: bool = ..., unsent_after: _Optional[str] = ..., instance: _Optional[int] = ...) -> None: ...

class SyncStateResponse(_message.Message):
    __slots__ = ("online", "pending", "staleness", "unsent", "more")
    ONLINE_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    UNSENT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    online: bool
    pending: int
    staleness: float
    unsent: _containers.RepeatedScalarFieldContainer[str]
    more: bool
    def __init__(self, online: bool = ..., pending: _Optional[int] = ..., staleness: _Optional[float] = ..., unsent: _Optional[_Iterable[str]] = ..., more: bool = ...) -> None: ...

class SyncNowRequest(_message.Message):
    __slots__ = ("id", "timeout", "instance")
    ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    id: str
    timeout: float
    instance: int
    def __init__(self, id: _Optional[str] = ..., timeout: _Optional[float] = ..., instance: _Optional[int] = ...) -> None: ...

class SyncNowResponse(_message.Message):
    __slots__ = ("done", "online", "pending", "buckets_left", "blocked", "reasons", "bytes_sent", "bytes_received")
    DONE_FIELD_NUMBER: _ClassVar[int]
    ONLINE_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_LEFT_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    BYTES_SENT_FIELD_NUMBER: _ClassVar[int]
    BYTES_RECEIVED_FIELD_NUMBER: _ClassVar[int]
    done: bool
    online: bool
    pending: int
    buckets_left: _containers.RepeatedScalarFieldContainer[str]
    blocked: _containers.RepeatedScalarFieldContainer[str]
    reasons: _containers.RepeatedScalarFieldContainer[str]
    bytes_sent: int
    bytes_received: int
    def __init__(self, done: bool = ..., online: bool = ..., pending: _Optional[int] = ..., buckets_left: _Optional[_Iterable[str]] = ..., blocked: _Optional[_Iterable[str]] = ..., reasons: _Optional[_Iterable[str]] = ..., bytes_sent: _Optional[int] = ..., bytes_received: _Optional[int] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("name", "message", "hint", "changed", "argument", "token", "bucket", "holders")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    ARGUMENT_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    BUCKET_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    message: str
    hint: str
    changed: str
    argument: Value
    token: str
    bucket: str
    holders: _containers.RepeatedCompositeFieldContainer[Endpoint]
    def __init__(self, name: _Optional[str] = ..., message: _Optional[str] = ..., hint: _Optional[str] = ..., changed: _Optional[str] = ..., argument: _Optional[_Union[Value, _Mapping]] = ..., token: _Optional[str] = ..., bucket: _Optional[str] = ..., holders: _Optional[_Iterable[_Union[Endpoint, _Mapping]]] = ...) -> None: ...
