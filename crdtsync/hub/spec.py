"""What a hub file describes: entities, systems and flows.  `config/` reads and validates the file.

The docstring of a key is its text in docs/reference/hub/file.md.  Where it ends with "Default:", the default depends
on the connector or on the rest of the file; see `config/implied.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from operator import attrgetter
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, NamedTuple

import msgspec
from msgspec import Meta, Struct

from crdtsync.hub import default_extension
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import Column, ColumnKind
from crdtsync.hub.kit.shares import Share
from crdtsync.hub.kit.units import Seconds

STORE = "store"  # the system that stands for writes made through the ordinary API
QUERY = "(query)"  # in place of a system, as the source of a derived record
SAGA = "(saga)"  # likewise, of the record of a saga
POLICIES = ("lww", "fww", "max", "min", "rank", "union", "sum", "ledger", "manual")
# Keys of `[[flows]]` that a connector may have had first.  If its `Options` has one of them, it stays the connector's.
LATER_KEYS = (
    *("guard_triggers", "triggers", "overtake", "subset"),  # of `[systems.NAME]`
    *("verify", "verify_every", "repair", "deletes_max", "explicit_deletes_max", "latency_max"),
    *("deliver", "since", "when", "table_like", "all_columns", "unexplained", "sells"),
    *("each", "document", "lines", "atomic"),
    *("schedule", "time_zone"),
    *("existing", "explicit_deletes_share", "reload_wait", "schema"),
    *("create_table", "opening_count", "all_amounts"),
    *("purpose", "region"),  # the second of `[systems.NAME]`
    *("follow_renames", "follow_drops"),
    "ids",  # of `[systems.NAME]`
    "adapt",
)

Keys = tuple[str | int, ...]  # the path to a key of the file, such as ("flows", 2, "map")
Findings = Iterator[tuple[Keys, str]]  # mistakes in the file, each with a message
Count = Annotated[int, Meta(ge=1)]
FieldType = Literal["", "string", "integer", "float", "decimal", "boolean", "date", "datetime", "list"]


NO_KEY = "*"  # as `key`, for a table without one
ROW, COPIES = (
    "crdtsync_row",
    "crdtsync_copies",
)  # the columns that its events get: the row's name, and how many are equal
SUCCESSOR = "crdtsync_successor"  # in the deletion that an update of such a row causes: the key columns of the new row


class Table(Struct, forbid_unknown_fields=True):
    """Base of every table in a hub file, a connector's settings included."""

    # Of a connector's options: those that were added after a release.  While they have their defaults, a flow counts as
    # unchanged, so that an upgrade does not read and deliver it again.
    later_keys: ClassVar[tuple[str, ...]] = ()
    former_defaults: ClassVar[dict[str, Any]] = {}  # of those, as a release had them.  They count as defaults too


class Retention(Table):
    """How long the hub keeps its logs."""

    events: Seconds = Seconds(86_400)
    """How long the hub keeps the events that it has received, which `hub events` lists."""
    events_max: Count = 1_000_000
    """How many of those events it keeps at most."""
    conflicts: Seconds = Seconds(30 * 86_400)
    """How long it keeps closed conflicts. Open ones are never removed."""
    metrics: Seconds = Seconds(30 * 86_400)
    """How long it keeps the rows of the view `sync_metrics`."""
    event_ids: Seconds = Seconds(2 * 86_400)
    """How long it keeps the event ids by which it recognises an event that arrives twice."""
    movements: Seconds = Seconds(30 * 86_400)
    """How long it keeps the movements of a stock level. If the flow has `movements.at`, this also limits the notes
    that keep an order from being booked twice. It keeps both for longer, until a stock-take has superseded the
    movements."""
    changes: Seconds = Seconds(7 * 86_400)
    """How long it keeps the change log. If a one-way flow's next change has expired, the hub sends it all records
    again. Changes that a mirror has yet to get stay beyond this limit and the next, unless the mirror is paused or has
    been unable to write for an hour. See docs/evaluate/conflicts.md#mirrors."""
    changes_bytes_max: Count = 256 << 20
    """The size limit for the change log. Default: 256 MiB."""


class Escalation(Table):
    """A webhook that is called when a conflict has been open for `after`."""

    url: str
    after: Seconds = Seconds(0)
    secret: str = ""
    min_priority: int = 0


class Notify(Table):
    """One `[[hub.notify]]` table: a receiver of the hub's problems and warnings."""

    url: str  # as Apprise reads it
    name: str = ""

    @property
    def label(self) -> str:
        """What stands for it in the status, the log and the hub's state."""
        return self.name or self.url.partition("://")[0]


class Unusual(Table):
    """The `[hub.unusual]` table: where the warnings about volumes and empty values do not apply."""

    holidays: list[str] = []  # such as "12-25" or "2027-03-26"
    time_zone: str = "UTC"
    ignore: list[str] = []  # systems and flows


class Tracing(Table):
    """The `[hub.tracing]` table.  What it leaves out comes from the OTEL_* variables."""

    endpoint: str = ""
    protocol: Literal["", "http/protobuf", "grpc"] = ""
    ratio: Annotated[float, Meta(ge=0, le=1)] | None = None  # of the traces that the hub starts
    insecure: bool = False


class Leases(Table):
    """The `[hub.leases]` table: how to reach etcd or Kubernetes."""

    name: str = "crdtsync"
    """The name of this hub. If several crdtsync clusters share an etcd, a Kubernetes namespace or a database, give
    each a different name."""
    url: str | list[str] = ""
    """The URL of etcd or Kubernetes, or a list of URLs. If etcd is started from a configuration file, that file may
    need `enable-grpc-gateway: true`. Default: the pod's API server."""
    ca_file: str = ""
    """The file of the certificate authority that has issued that server's certificate. Default: the certificate
    authorities that the operating system or the pod trusts."""
    cert_file: str = ""
    """The file of a client certificate. If etcd has user accounts, use a certificate without a common name (CN),
    because etcd refuses one that has such a name."""
    key_file: str = ""
    """The file of that certificate's private key."""
    insecure: bool = False
    """Allows a `url` without `https` for an address other than loopback."""
    user: str = ""
    """The user in etcd. It needs the permission `readwrite` on the prefix `/crdtsync/NAME/`, where NAME is the
    setting `name`."""
    password: str = ""
    """That user's password."""
    namespace: str = ""
    """The Kubernetes namespace. Default: that of the pod, unless `url` is set."""
    token_file: str = ""
    """The file with the token of a Kubernetes service account, which the hub reads again for each request. The account
    must be allowed to list, create and update `leases`. Default: that of the pod, unless `url` is set."""


class Settings(Table):
    """The `[hub]` table."""

    listen: str = ""
    """A `host:port` on which the hub receives webhooks and serves nothing else. The node's `http` address receives
    webhooks too. An address other than loopback needs `tls_cert` and `tls_key`, or `insecure`."""
    tls_cert: str = ""
    """The file of the certificate for `listen`."""
    tls_key: str = ""
    """The file of that certificate's private key."""
    insecure: bool = False
    """Allows `listen` without TLS on any address. Set it if a proxy in front of the hub does the TLS."""
    bucket: str = "default"
    """The store's bucket, or namespace, in which the hub keeps the records. The hub also keeps its own state there,
    under keys that start with `~hub/`."""
    pii_key: str = ""
    """The key that encrypts personal data. See docs/guide/hub.md#personal-data."""
    pii_key_file: str = ""
    """A file that contains the key for personal data, in place of `pii_key`."""
    inbox_max: Count = 100_000
    """The limit for a system's inbox. The inbox holds the events that the hub has received but not yet applied. If a
    webhook's events do not fit into the inbox at the moment, the hub answers with the status 503. If a single webhook
    has more events than this limit, the hub answers with 413."""
    quarantine_max: Count = 100_000
    """How many events of one system may be set aside as dead letters. Beyond that, the hub stops reading the system
    until you replay or drop some of them. See docs/guide/hub-operations.md#replay-a-dead-letter."""
    body_bytes_max: Count = 8 << 20
    """The size limit for the body of a webhook. If the body is compressed with gzip or deflate, the limit also applies
    to its uncompressed size. Default: 8 MiB."""
    failover_after: Seconds = Seconds(5)
    """How long a node may be silent before another node takes over its work. See docs/guide/hub-failover.md."""
    retention: Retention = msgspec.field(default_factory=Retention)
    """The section `[hub.retention]` says how long the hub keeps its logs."""
    escalation: list[Escalation] = []
    """Each `[[hub.escalation]]` is a webhook that is told about open conflicts, with `url`, `after`, `secret` and
    `min_priority`. See docs/guide/hub-operations.md#escalation."""
    tracing: Tracing | None = None
    """Where the hub sends its traces. See docs/guide/monitoring.md#tracing. Default: off."""
    coordination: Literal["majority", "etcd", "kubernetes"] = "majority"
    """How the nodes decide which of them runs a system, that is, reads and writes it: by `"majority"`, or through
    `"etcd"` or `"kubernetes"`. See docs/guide/hub-failover.md#let-etcd-or-kubernetes-decide."""
    leases: Leases = msgspec.field(default_factory=Leases)
    """The section `[hub.leases]` says how to reach etcd or Kubernetes."""
    notify: list[Notify] = []
    """Each `[[hub.notify]]` is a receiver of alerts, with a `url` and a `name`. The name must be unique, and defaults
    to the scheme of the URL. When you add or rename a receiver, the hub sends it all current alerts. See
    docs/guide/monitoring.md#alerts-from-the-hub."""
    unusual: Unusual | None = None
    """The settings for the early warnings about unusual data. They are `holidays`, `time_zone` (UTC by default), and
    `ignore`, which lists the flows to leave out. See docs/guide/monitoring.md#early-warnings."""
    sites: bool = False
    """Set it to true if other sites will join by invitation. The setting affects the source's new tables, which the hub
    adds by itself: if they are two-way, they get local ids. With local ids, a row can have a different id in each
    database. That works with any kind of database at a site. See docs/guide/hub-sites.md and
    docs/guide/hub-ids.md#local-ids."""
    equal_ids: bool = False
    """If it is true, a row has the same id in this hub's database and at the invited sites. For that, each database has
    to generate ids that no other one generates. SQLite cannot do so, and the hub still translates the ids at a site
    with SQLite. See docs/guide/hub-ids.md#invited-sites."""


class Field(Table):
    """How one field of an entity is typed and merged."""

    merge: str = "lww"
    """The merge policy, or a Python function as `"module:function"`. See docs/evaluate/conflicts.md#policies."""
    type: FieldType = ""
    """The type to which the hub converts the field's values. It is one of `string`, `integer`, `float`, `decimal`,
    `boolean`, `date`, `datetime` and `list`. In the conversion, blank text becomes null, and a time without a zone is
    taken as UTC. Without a `type`, a value from a database has the type of its column."""
    order: list[str] = []
    """For the policy `rank`: the systems, beginning with the one that wins."""
    review_above: str | float | None = None
    """A threshold, such as `"10%"` or `5`. If a system changes the field by more than that, the change waits for a
    person's decision."""
    min: int | None = None
    """For the policy `ledger`: the lowest level that the hub writes to the systems."""
    references: str = ""
    """The name of an entity. The field's value must be the key of one of that entity's records."""
    pii: bool = False
    """Marks the field as personal data. See docs/guide/hub.md#personal-data."""
    priority: int = 0
    """Orders the field's conflicts in the list of open conflicts. A higher number comes first."""
    deadline: Seconds = Seconds(86_400)
    """The time after which an open conflict about the field is overdue."""
    locations: list[str] = []
    """For the policy `ledger`: the places that each have their own level. Each becomes a ledger of its own, and this
    field is their total. See docs/guide/hub-stock.md#locations."""
    placeholder: str | None = None
    """The text that a system gets in place of a personal value that a rule on `regions` withholds. In it, `{key}`
    stands for the record's key. See docs/guide/hub-consent.md#keys."""
    nullable: bool = False
    """For the policy `ledger`, which keeps a stock level: whether the level can become null. See
    docs/guide/hub-stock.md#counts."""
    start: Literal["added", "shared"] = "added"
    """For the policy `sum`: how to combine the values that the systems have when the hub first reads them. With
    `"shared"`, the hub takes them for copies of one starting value, and asks you if they differ. With `"added"`, it
    adds up values that differ, so 100 and 30 become 130. If the hub writes to none of the systems, equal values add up
    too. In two-way databases, 100 in both stays 100 with either setting. See
    docs/guide/hub-counters.md#start-from-a-dump. Default: `"added"` if the hub reads several systems and writes to none
    of them, otherwise `"shared"`."""

    def placeholder_for(self, key: str) -> str | None:
        return None if self.placeholder is None else self.placeholder.replace("{key}", key)


def location_field(name: str, location: str) -> str:
    """The field that has one location's level of a ledger."""
    return f"{name}_{location}"


class Sells(Table):
    """What a flow's system may sell of a ledger."""

    field: str = ""  # the entity's only ledger, if it is left out
    locations: list[str] = msgspec.field(default_factory=list, name="from")  # empty: all
    margin: Annotated[int, Meta(ge=0)] = 0


class Movements(Table, omit_defaults=True):
    """How a flow reads ledger movements from a document, such as an order.  Most are JMESPath expressions."""

    field: str
    document: str = "id"
    lines: str = ""  # empty: the document is its own single line
    id: str = "id"
    amount: str = "amount"
    sign: Literal[1, -1] = 1
    at: str = ""  # evaluated on the document; empty: the time of the event
    record: str = ""  # the system's aliases of the records that may hold a line's stock, most specific first
    returns: str = ""  # a line's list of {amount, at}: units that went back into stock.  `amount` is net of them
    location: str = ""  # the system's id or name of the place whose stock a line moves
    locations: dict[str, str] = {}  # no expression: the ledger's location for each of the system's, or "" to skip it
    source: str = msgspec.field(default="", name="from")  # with `to`: the places between which a line moves its amount
    to: str = ""
    count: str = ""  # in place of `amount`: a line is no movement, but the level that its location has
    trashed: str = ""  # evaluated on a deleted document: whether it comes with its lines, and they still count
    receipts: bool = False  # people enter the documents, so a later version corrects one; see `stock/receipts.py`

    @property
    def document_paths(self) -> list[str]:
        """The expressions that are evaluated on a document."""
        return list(filter(None, ["" if self.count else self.document, self.lines, self.at]))

    @property
    def line_paths(self) -> list[str]:
        """Those that are evaluated on each line, apart from the flow's `key`."""
        own = [self.count] if self.count else [self.id, self.amount]
        return list(filter(None, [*own, self.record, self.returns, self.location, self.source, self.to]))


class Lookup(Table):
    """A column holds the `id` of a row in `table`, and the hub has that row's `value` in its place."""

    table: str
    id: str
    value: str
    optional: bool = False  # without such a row, the column is left null if it can be


class Adapt(Table):
    """How a table that an application has designed differs from the records, by column; see `rules/adapting/`."""

    codes: dict[str, dict[str, str | int | float | bool]] = {}  # for each of the hub's values
    lookups: dict[str, Lookup] = {}
    cents: list[str] = []  # the columns that have hundredths of an amount
    defaults: dict[str, str | int | float | bool] = {}  # for a new row, where the record has no value
    only: dict[str, str | int | bool] = {}  # further columns of the key.  The flow has the rows with these values


class Restriction(Struct):
    """What `consent`, `regions` and `subset` mean for a flow or a derived entity; see `rules/privacy/`."""

    purposes: list[str]  # to all of which a person must have consented
    region: str  # of the system.  Empty if all personal fields may go there
    parents: list[str]  # the entities with whose records its own are withheld
    digest: str  # of all the rules that count for it
    subset_of: str = ""  # the system, if it has a subset


class Flow(Table):
    """One `[[flows]]` table."""

    system: str
    """The name of the system. A list stands for one flow for each name."""
    entity: str
    """The name of the entity. A list stands for one flow for each name, and `"*"` for every entity that has no flow of
    its own to this system."""
    direction: Literal["in", "out", "both"]
    """`in` reads the system (an inbound flow), `out` writes to it (an outbound flow), and `both` does both (a two-way
    flow)."""
    name: str = ""
    """The name of the flow in commands and metrics. Default: `system.entity.resource`."""
    resource: str = ""
    """The table, topic, index or API resource."""
    key: str | list[str] = "id"
    """The column or field of the system's data that holds the record's key. A list makes a composite key, whose parts
    are joined with `/`. Use `"*"` for a table without a key. See docs/guide/hub-databases.md#tables-without-a-key."""
    map: dict[str, str] = {}
    """Says for each of the entity's fields where to find it in the system's data, as `{ field = "expression" }` in
    JMESPath. If the hub writes the field to the system, the expression must be a plain path, such as `address.city`."""
    where: str = ""
    """A filter, in JMESPath or as `"module:function"`. An inbound flow evaluates it on the system's data; see
    docs/evaluate/conflicts.md#rows-that-leave-a-filter. An outbound flow evaluates it on the record, and deletes a
    record in the target when the record stops matching."""
    transform: str = ""
    """A Python function, as `"module:function"`, that runs after `map`. A two-way flow uses it only for reading."""
    transform_out: str = ""
    """The function that a two-way flow runs in place of `transform` when it writes."""
    movements: Movements | None = None
    """How the flow reads the movements of a stock level from documents, such as orders. See docs/guide/hub-stock.md."""
    counts: bool | Literal["differences"] = True
    """Whether a stock level that the system reports is a stock-take. With `"differences"`, each change of a database's
    level is a movement. See docs/guide/hub-stock.md#a-column-that-the-erp-keeps-itself."""
    read_only: list[str] = []
    """Fields that the hub never writes to the system."""
    write_only: list[str] = []
    """Fields that the hub writes to the system, but does not take from it. If somebody changes such a field in the
    system, the hub does not pass the change on, and restores the field's value there."""
    creates: bool = True
    """Whether the flow creates records that the system lacks."""
    deletes: bool = True
    """Whether the flow passes on deletions, in either direction."""
    backfill: bool = True
    """Whether the hub reads all of the system's existing records when the flow is new. Such a full read is called a
    backfill."""
    pii: bool = False
    """Allows the flow to write personal data."""
    dry_run: bool = False
    """If it is true, the hub only logs what the flow would change."""
    tier: Literal["critical", "normal", "batch"] = "normal"
    """The flow's priority. A `critical` flow sends each change at once. While changes are queuing up for a `critical`
    flow, the hub slows down the other flows and reads the sources more slowly. A `normal` flow collects changes for 20
    ms before it sends them. A `batch` flow sends its changes at the interval in `every`."""
    every: Seconds = Seconds(60)
    """The interval of a flow of the tier `batch`."""
    fallback: Literal["", "batch"] = ""
    """With `"batch"`, the hub tests a failed system in another way. After `breaker_failures` failures, it does not send
    a single record. Instead, it tries to deliver the waiting changes at the interval in `every`, until one attempt
    succeeds."""
    batch_size: Annotated[int, Meta(ge=1, le=100_000)] = 500
    """The largest number of records in one write. A write to a database or a cache is also limited to about 4 MiB.
    Default: 500; 5000 for a database; 2000 for a Redis cache."""
    rate: Annotated[float, Meta(ge=0)] = 0
    """The largest number of records that the flow sends in a second. 0 means no limit."""
    attempts: Count = 8
    """How many times the hub tries to write a record, if that record fails while the system is otherwise working. The
    write then becomes a dead letter, and the flow goes on with the other records."""
    backoff: Seconds = Seconds(0.2)
    """How long the hub waits after a failure before it tries again. The wait doubles with each further failure, and has
    some random jitter. If the system sends a `Retry-After` header, the hub honours it."""
    backoff_max: Seconds = Seconds(30)
    """The longest wait between two attempts. While a shop is down, the hub waits at most 20 s."""
    breaker_failures: Count = 5
    """After the system has failed this many times in a row, the circuit breaker opens and the hub stops writing."""
    breaker_pause: Seconds = Seconds(10)
    """How long the circuit breaker stays open. The hub then sends a single record, to find out whether the system works
    again."""
    options: Any = None  # the connector's own keys, as an instance of its `Options`
    fields: dict[str, Field] = {}  # of the entity
    verify: bool = True
    """Whether the hub regularly compares the system with its records. With `false`, it does not, nor does it check a
    target's responses to its writes. If the hub may write to the system but not read it, also set
    `existing = "overwrite"`, or it lists the target's rows before its first write.
    A two-way flow is still compared after a gap, as with `verify_every = 0`."""
    verify_every: Seconds | None = None
    """The pause between the end of one verification and the start of the next. With 0, the flow is verified only after
    a gap and on request. Default: 30 s for databases, caches and indexes; otherwise 1 h."""
    repair: bool = True
    """With `false`, verification only reports differences."""
    deletes_max: Annotated[int, Meta(ge=0)] = 100
    """How many rows the hub may delete without asking, if no source has reported their deletion. Rows that cascades
    would delete or change count towards this number."""
    explicit_deletes_max: Annotated[int, Meta(ge=0)] = 0
    """How many deletions that a source has reported the hub passes on in one minute without asking. 0 means no
    limit."""
    latency_max: Seconds = Seconds(1)
    """A flow whose latency stays above this is degraded. 0 turns that check off."""
    deliver: Literal["state", "changes"] = "state"
    """With `"changes"`, the flow sends every change in order, with the old and the new record. See
    docs/guide/hub-changes.md."""
    since: str = ""
    """With `deliver = "changes"`: the time of the first change to send, if that is before the flow's first start."""
    when: str = ""
    """With `deliver = "changes"`: a condition on `old` and `new` that selects the changes to send."""
    table_like: str = ""
    """The name of another system, whose table for this entity serves as the model. The hub creates this flow's table
    with the same columns, and changes them when the model's columns change."""
    all_columns: bool = False
    """Whether a flow without a `map` syncs every column of the table. With `false`, it syncs only those that the entity
    lists in `fields`. Once an entity has run that way, removing the key changes nothing, so write `true`. Default:
    `true` for a table."""
    foreign_keys: dict[str, str] = {}  # of the entity
    unexplained: Literal["lower", "correct", "adjust", "conflict"] = "lower"
    """What happens to a shop's stock level that no order explains: `"lower"`, `"correct"`, `"adjust"` or
    `"conflict"`."""
    sells: Sells | None = None
    """What the system may sell of a stock level: the locations in `from`, less a `margin`."""
    each: str | list[str] = ""
    """A list in the system's documents, such as an order's lines, whose elements are the flow's records. A list of
    such expressions stands for lists in lists."""
    document: str = "id"
    """With `each`: the value that identifies a document, if no flow reads the document as a whole."""
    lines: str = ""
    """For a shop's shipments: the entity whose records are their lines."""
    atomic: bool = True
    """For an entity with partitions: whether a transaction that spans several partitions is written to the target
    database as one transaction. See docs/guide/hub-failover.md#transactions."""
    own_keys: Share | None = None  # in a partition.  `scan` and `read_range` may leave out the records with other keys
    explicit_deletes_share: Annotated[float, Meta(ge=0, le=1)] = 0.5
    """A limit like `explicit_deletes_max`, given as a share of the table. 0 means no limit."""
    reload_wait: Seconds = Seconds(600)
    """How long the hub waits for further rows when a table has been emptied or replaced, and is being loaded again. It
    then deletes the records that are still missing, if they are too few to need your answer."""
    existing: Literal["overwrite", "ask"] = "ask"
    """What to do with a target's own rows if they differ from the records with the same keys: `"ask"` or `"overwrite"`.
    With `"overwrite"`, the hub asks only after you have changed the flow's `resource`, `key` or `direction`."""
    schema: Literal["columns", "whole"] = "columns"
    """Says how much a flow with `table_like` copies. With `"whole"`, the hub copies the whole schema, and repeats later
    migrations. See docs/guide/hub-databases.md#what-the-target-gets."""
    create_table: dict[str, str] = {}
    """The columns with which the hub creates the flow's table if it is missing."""
    opening_count: bool = False
    """With `counts = false`: the system's level opens a ledger that has had no stock-take yet."""
    all_amounts: bool = False
    """Makes a flow for a shop's orders read some additional amounts, such as `subtotal` and `discount`. See
    docs/guide/hub-orders.md#orders."""
    keeps_json_text: bool = False  # a flow of its entity has schema = "whole"; see `kit/json_null.py`
    keeps_interval_text: bool = False  # and its model is in PostgreSQL, whose spelling no other database takes
    has_local_ids: bool = False  # its entity has ids = "local"
    match_fields: list[str] = []  # its entity's `match`
    purpose: str = ""
    """The purpose for which the system needs a person's consent. See docs/guide/hub-consent.md#keys."""
    restriction: Restriction | None = None
    schedule: str = ""
    """A cron expression for the times at which the flow runs, if it should not run continuously. See
    docs/guide/hub-changes.md#schedules."""
    time_zone: str = "UTC"
    """The time zone of `schedule`."""
    follow_renames: bool = False
    """For a flow with `table_like`: if the table or a column is renamed in the model, it gets the new name in this
    flow's system too. See docs/guide/hub-migrations.md#renames."""
    # After migrations; see `config/renames.py`.
    first_names: dict[
        str, Any
    ] = {}  # its `resource`, and perhaps its `key`, `map` and `where`, from before all renames
    renamed: dict[str, str] = {}  # the present names of columns, by their first names
    withheld: list[str] = []  # the fields of new columns, which it does not write until the file says what they are
    cleared: list[str] = []  # those about which the file has said that
    is_model: bool = False  # a flow with schema = "whole" names its system in `table_like`
    may_differ: bool | list[str] = False
    """The fields whose values in this system may differ from the records, or `true` for all fields. If the system
    reports an edit of such a field, the hub still passes the edit on."""
    is_saga: bool = False  # it makes the calls of the saga that is its entity; see `stages/sagas/`
    starts_sagas: bool = False  # it reads the entity of a saga, so a new record has to be told from an old one
    follow_drops: bool = False
    """For a flow with `table_like`: if something, such as a column, is dropped in the model, the hub saves its data and
    drops it in this flow's system too, without asking you. See docs/guide/hub-migrations.md#saved-data."""
    expects_listed: bool = False  # it has `all_columns` by default, and each listed field still needs a column
    adapt: Adapt | None = None
    """How the columns of a table that an application has designed differ from the records. See
    docs/guide/hub-order-tables.md."""
    local_deletes: bool = False
    """For a two-way flow to a shop: a record that staff delete there is gone only from that shop, which still gets the
    deletions of the other systems."""
    reads_files: bool = False  # its columns are those of files, whose values no database has checked
    takes_column_types: bool = False  # a field without a `type` has that of its column; see `config/implied.py`
    merges_equal_keys: bool = False  # the file itself gives its entity key_clash = "merge"

    def tolerates(self, name: str) -> bool:
        """Return whether the system may have another value in a field than the record."""
        return self.may_differ if isinstance(self.may_differ, bool) else name in self.may_differ

    @property
    def timetable(self) -> tuple[str, ...]:
        """Equal for flows that have the same schedule, and empty without one."""
        return (*self.schedule.split(), self.time_zone) if self.schedule else ()

    @property
    def reads_deletes(self) -> bool:
        """Whether a deletion in its system deletes the record."""
        return self.deletes and not self.local_deletes

    @property
    def inbound(self) -> bool:
        return self.direction != "out"

    @property
    def records_at_once(self) -> int:
        """In one call of `write`."""
        return min(self.batch_size, max(1, int(self.rate))) if self.rate else self.batch_size

    @property
    def outbound(self) -> bool:
        return self.direction != "in"

    @property
    def has_subset(self) -> bool:
        """Whether it writes to a system that holds only some rows; see `rules/subsets/`."""
        return self.restriction is not None and bool(self.restriction.subset_of)

    @property
    def may_create_table(self) -> bool:
        return bool(self.table_like or self.create_table)

    @property
    def copies_table(self) -> bool:
        """Whether it is about a database's table as it is, so that whatever the table can hold is a valid value."""
        return (self.all_columns and not self.reads_files) or bool(self.table_like) or self.is_model or self.is_keyless

    @property
    def follows_table(self) -> bool:
        """Whether its table alone says which fields there are, whichever the entity lists."""
        return self.all_columns and not self.expects_listed

    @property
    def is_keyless(self) -> bool:
        """Whether its file says `key = "*"`: its table has no key, and is a multiset of rows."""
        return self.key[-1:] == [ROW]

    @property
    def is_outbox(self) -> bool:
        """Whether the rows that are inserted into its table are events, which the application may delete at once."""
        return getattr(self.options, "mode", "") == "outbox"

    @property
    def key_paths(self) -> list[str]:
        """The expressions that make up the key: one, or several for a composite key."""
        return [self.key] if isinstance(self.key, str) else self.key

    @property
    def row_paths(self) -> list[str]:
        """The expressions that tell the system's rows apart: the key, a document's id, or what a count is about."""
        if (moved := self.movements) is None:
            return self.key_paths
        if moved.count and not moved.lines:
            return list(filter(None, [*self.key_paths, moved.location]))
        return [moved.document]

    @property
    def link(self) -> str:
        """Names the sync state of the flow.  Flows of one entity that read and write the same resource share it."""
        return f"{self.system}.{self.first_resource}" if self.resource else self.system

    @property
    def first_resource(self) -> str:
        """The name of its table in all stored state, which a rename does not change."""
        return str(self.first_names["resource"]) if self.first_names else self.resource

    def as_first_named(self) -> Flow:
        """The flow as it would be without renames."""
        return msgspec.structs.replace(self, **self.first_names, renamed={}) if self.first_names else self

    def first_name(self, column: str) -> str:
        """Return the first name of a column.  Without a `map`, it is the name of its field."""
        return next((first for first, name in self.renamed.items() if name == column), column)

    def column_for(self, first_name: str) -> str:
        """The present name of a column.  Empty if it was dropped, and another has been renamed to its name."""
        return self.renamed.get(first_name) or ("" if first_name in self.renamed.values() else first_name)


class LooseKey(Table):
    """An entry of `foreign_keys` for a column that no foreign key enforces.  `false` in the file is an empty one."""

    entity: str = ""  # whose key it holds, unless that depends on a type
    type_column: str = ""  # the field that has the type
    type_names: list[str] = []  # if that refers to a table of types: the fields that make up a type's name there
    entities: dict[str, str | bool] = {}  # by type.  `false`: its ids need no translation


Ids = Literal["shared", "ranges", "interleaved", "local"]


class Entity(Table):
    """A kind of record, stored as the map `<name>:<key>`."""

    name: str = ""
    schema: str = ""
    """A JSON Schema file that the records must satisfy. For this check, decimals count as numbers, and dates as text.
    The schema may not refer to other files."""
    rules: dict[str, str] = {}
    """Named conditions in JMESPath that the records must meet, such as ``{ positive = "price >= `0`" }``. A condition
    can also be a Python function, written as `"module:function"`."""
    fields: dict[str, Field] = {}
    """The entity's fields. For each field, give either the name of its merge policy, as in `title = "lww"`, or a TOML
    table with a field's keys. A field that is not listed has the policy `lww` (last writer wins). See
    docs/evaluate/conflicts.md#policies."""
    foreign_keys: dict[str, str] = {}
    """Maps each field or key column that refers to another entity to the name of that entity."""
    ids: Ids = "shared"
    """How the hub keeps the generated ids of several databases from colliding. With `"shared"`, the ids are copied as
    they are. With `"ranges"` or `"interleaved"`, each database takes new ids from a range or a series of its own. With
    `"local"`, a row can have a different id in each database. See docs/guide/hub-ids.md."""
    match: str | list[str] = ""
    """The fields by which the hub recognises the same row in two databases, if its ids differ."""
    resource: str = ""
    """The default `resource` of the entity's flows."""
    key: str | list[str] = ""
    """With `sql`: the columns of the result that identify a record. Otherwise the default `key` of the entity's
    flows."""
    sql: str = ""
    """The query of a derived entity, whose records are the rows of that query. See docs/guide/hub-derived.md."""
    partitions: Annotated[int, Meta(ge=1, le=64)] = 1
    """The number of partitions into which the records are divided, so that other cores and nodes can share the work.
    See docs/guide/hub-failover.md#use-more-cores."""
    loose_keys: dict[str, LooseKey] = {}  # the file's `foreign_keys` that are no texts.  An `entity` is in both
    ask_above: Annotated[int, Meta(ge=0)] | None = None  # None is the file's `false`
    """If two databases already have different rows under one key at the first start, the hub asks you. The ids from 1
    to this number are exempt, and with `false` all rows are. For those, the source wins. See
    docs/guide/hub-ids.md#rows-that-differ-at-the-first-start. Default: 0 where `key_clash` is `"conflict"`."""
    consent: str | dict[str, str] | bool | None = None
    """The field that holds a person's consent, or one such field for each purpose. See docs/guide/hub-consent.md#keys.
    Default: the rule of the records that it refers to."""
    regions: dict[str, str | bool] | bool | None = None
    """Says for each region whose personal fields may go there. See docs/guide/hub-consent.md#keys. Default: the rule of
    the records that it refers to."""
    restriction: Restriction | None = None  # with `sql`: on the records that the query reads
    key_clash: Literal["merge", "conflict"] = "merge"
    """What happens if two databases insert different rows under a key that the application has chosen. With
    `"conflict"`, a person decides, and with `"merge"`, the rows become one record. See
    docs/guide/hub-ids.md#two-new-rows-under-one-key. Writing `"merge"` also allows a source's key that has no unique
    index. See docs/evaluate/conflicts.md#keys. Default: `"conflict"` if the hub reads the entity from several
    databases."""
    writer: str = ""
    """The only system that is supposed to write the table. See docs/guide/hub-applications.md#numbers-and-trees."""
    saga_of: str = ""  # its records are the states of the saga with its name, which runs for this entity

    @property
    def is_computed(self) -> bool:
        """Whether only the hub writes its records."""
        return bool(self.sql or self.saga_of)

    @property
    def has_personal_fields(self) -> bool:
        return any(field.pii for field in self.fields.values())

    @property
    def is_partitioned(self) -> bool:
        return self.partitions > 1


class System(Table):
    """One `[systems.NAME]` table."""

    type: str
    """The name of the connector. See docs/guide/hub.md#connectors."""
    name: str = ""
    nodes: list[str] = []
    """The nodes that may run the system, if the hub has several. See docs/guide/hub-failover.md. Default: all."""
    quorum: bool = True
    """Whether a node runs the system only while it can reach a majority of its `nodes`. See
    docs/guide/hub-failover.md."""
    poll_interval: Seconds = Seconds(60)
    """How often the hub asks the system for changes. It applies only to connectors that poll."""
    settings: Any = None  # the connector's own keys, as an instance of its `Settings`
    region: str = ""
    """The system's region, for the rules on personal data. See docs/guide/hub-consent.md#keys."""
    guard_triggers: bool = True
    """Whether the hub may alter a database's triggers, so that their effects happen only once. With `false`, it takes
    its guards out. See docs/evaluate/databases.md#triggers."""
    triggers: dict[str, Literal["guard", "run"]] = {}
    """Overrides the hub's choice for single triggers. It maps `"table.trigger"` to `"guard"` or `"run"`."""
    ids: Literal["", "ranges", "interleaved"] = ""
    """With `"ranges"` or `"interleaved"`, a PostgreSQL, MySQL or MariaDB database takes new ids from a range or a
    series of its own, even for entities with local ids. All such databases have equal ids. See
    docs/guide/hub-ids.md#switching-to-local-ids."""
    overtake: bool = False
    """Whether later transactions may be written to the database while an earlier one waits for a locked row. See
    docs/evaluate/databases.md#connections-and-locks."""
    subset: str = ""
    """A condition in SQL, such as `"branch_id = 7"`. The database gets only those rows. See
    docs/guide/hub-sites.md#a-branchs-own-rows."""


class Step(Table, omit_defaults=True):
    """One `[[sagas.NAME.steps]]` table.  It is also stored with each saga that has started."""

    name: str
    """The name of the step."""
    system: str
    """The system to call, which must have `type = "http"`."""
    call: str
    """An HTTP method and a path. In the path, `{key}` stands for the record's key, and `{call}` for the step's
    idempotency key."""
    compensation: str = ""
    """The call that undoes the step, in the same form as `call`."""
    pii: bool = False
    """Whether the call contains personal fields. You cannot set this if a `regions` rule applies to the saga's entity.
    See docs/guide/hub-consent.md."""
    related: list[str] = []
    """Other entities, such as an order's lines. The call also contains those of their records that belong to the saga's
    record. Each listed entity must refer to the saga's entity through `foreign_keys`, or the saga's entity must refer
    to it. If several foreign keys connect the two, choose one by writing `ENTITY.FIELD`."""


class Saga(Table):
    """One `[sagas.NAME]` table."""

    entity: str
    """The entity whose records start the saga. The entity's table must have a key, and the entity cannot have `sql` or
    `partitions`. None of its inbound flows can have `backfill = false`. The hub would then not know the existing rows,
    so an edit of an old row would start a saga."""
    where: str = ""
    """The condition under which a record starts a saga. Default: every record."""
    steps: list[Step] = []
    """The steps, in order. Each is a `[[sagas.NAME.steps]]` table."""
    fields: list[str] = []
    """The fields of the record that the hub sends in each call. These fields and the records that a step adds with
    `related` can take up to 64 kB together. Default: all."""
    timeout: Seconds = Seconds(900)
    """The time limit for each call, including the time that the call waits to be sent. The time is counted from zero
    again after a restart or a pause."""
    former_systems: list[str] = []
    """Systems whose steps you have removed from the file. Sagas may have started before that change, and still have to
    call these systems."""
    cancel_when: str = ""
    """A condition that cancels a record's saga. If the saga has not started yet, it does not start. If it has started,
    the hub calls the compensations of its steps."""
    key_lifetime: Seconds = Seconds(86_400)
    """How long the saga's services remember an idempotency key, the id by which they recognise a repeated call. The hub
    does not repeat a call after that time, because the service might carry it out twice."""
    fixed_keys: bool = False
    """Declares that a record of the entity never gets another key. A saga needs this if a source would report a new key
    as a deletion and a creation. See docs/guide/hub-sagas.md#a-deletion-and-a-creation."""

    @property
    def systems(self) -> list[str]:
        return list(dict.fromkeys([*(step.system for step in self.steps), *self.former_systems]))


class Group(Table):
    """The keys that only a flow with `entity = "*"` has."""

    without: list[str] = msgspec.field(default_factory=list, name="except")
    """The entities that `"*"` leaves out."""
    new_tables: bool | list[str] = False
    """Whether the system's new tables become entities. A list of patterns selects some of them. See
    docs/guide/hub-migrations.md#choose-which-new-tables-follow."""
    known_tables: list[str] | None = None
    """The names or patterns of the tables that do not count as new. Default: the tables at the first start."""


class LocalIds(Struct, frozen=True):
    """Where a database has the pairs for a column of local ids."""

    table: str  # the first name of the one that has made the ids
    is_plain: bool  # see `rules/ids/keys.py`


class Outline(Struct, frozen=True):
    """What the hub has to know of an entity after it has ended, to tell whose records it has."""

    key: list[str]  # the names of the key's columns.  Empty if they are unknown
    foreign_keys: dict[str, str]
    has_consent: bool | None  # a rule of its own.  None: it inherits


class RowKey(Struct, frozen=True):
    """How a record's rows are found in a table that has no flow; see `schema/tables/erasures.py`."""

    columns: list[str]  # empty if the rows have the hub's keys
    local_ids: dict[str, LocalIds] = {}  # by column
    mode: str = ""  # of a lake's table
    outlines: dict[str, Outline] = {}  # by entity: of its own, and of all that its references lead to
    named_by: dict[str, str] = {}  # of a table without a key: by field, the columns whose values make a row's name
    types: dict[str, str] = {}  # likewise, those of the entity's fields, on which that name depends too
    personal: list[str] = []  # the fields of which the name shows nothing


class Ending(Struct):
    """An entity's table was dropped from its source; see `schema/new_tables/endings.py`."""

    table: str  # its last name there
    key: list[str]  # likewise, the columns of the entity's key
    copies: dict[str, str]  # by system, the tables that the hub has created
    can_be_replaced: bool
    row_keys: dict[str, RowKey | None] = {}  # of the `copies`


class Addition(Struct):
    """What the hub adds to its file for one table of a source; see `config/additions.py`.  It is stored as a dict."""

    system: str
    table: str
    entity: str
    keys: dict[str, Any]  # of the entity
    flows: dict[str, dict[str, Any]] = {}  # by target, the keys in which its flow differs from the one with "*"
    without: list[str] = []  # the targets that cannot take the table
    is_entity: bool = False  # otherwise it only completes an entity of the file, if that has one with this name
    ending: Ending | None = None  # then the entity is left out, even if the file has it
    replaces: list[str] = []  # the earlier entities of its table, which are left out too
    beside: list[str] = []  # the systems in which it first fills a table beside theirs; see `renames.name_beside`
    awaited: list[str] = []  # those of `without` that other nodes run, and that get the table once they are ready


class Alteration(Struct):
    """The last conversion of a column that is read.  Without kinds, the hub has dropped it from a copy."""

    time: float  # when the hub made or noticed it
    old_kind: ColumnKind | None = None
    kind: ColumnKind | None = None
    has_zone: bool = False
    json_type: str = ""  # the dialect and the declared type, such as "postgres jsonb", of whichever of the two is JSON
    is_replaced: bool = False  # the copy has dropped it and added it again, so its unread events show either column


class Naming(Struct):
    """What migrations have done to the names in one flow's table; see `config/renames.py`.  It is stored as a dict."""

    system: str
    entity: str
    first_resource: str
    resources: list[str]  # the names that the table has had, with the present one last
    is_mapped: bool  # the flow has a `map`, so its fields are not named after its columns
    columns: dict[str, str] = {}  # as in `Flow.renamed`
    later_fields: list[str] = []  # those of the columns that were added beside personal data
    # By field; see `stages/inbound/renewals.py`.
    returned: dict[str, int] = {}  # how often its column was dropped from a model, and added again
    altered: dict[str, Alteration] = {}

    @classmethod
    def of(cls, flow: Flow) -> Naming:
        """Return the naming of a flow that has had none so far."""
        return cls(flow.system, flow.entity, flow.first_resource, [flow.resource], bool(flow.map))

    @property
    def resource(self) -> str:
        return self.resources[-1]

    def first_name(self, column: str) -> str:
        return next((first for first, name in self.columns.items() if name == column), column)

    def with_resource(self, name: str) -> Naming:
        return msgspec.structs.replace(self, resources=[*(each for each in self.resources if each != name), name])

    def with_alteration(self, field: str, time: float, old: Column | None = None, new: Column | None = None) -> Naming:
        alteration = Alteration(time, old.kind, new.kind, new.has_zone) if old and new else Alteration(time)
        for column in (each for each in (old, new) if each and each.kind == "json"):
            alteration.json_type = f"{column.dialect} {column.declared.lower()}"
        return msgspec.structs.replace(self, altered=self.altered | {field: alteration})

    def with_column(self, first: str, name: str) -> Naming:
        columns = self.columns | {first: name}
        return msgspec.structs.replace(self, columns={key: each for key, each in columns.items() if key != each})


class Written(NamedTuple):
    """What a hub file was read from."""

    text: str
    environment: Mapping[str, str]


class Sites(NamedTuple):
    """How invited sites figure in a file; see `config/sites/`."""

    own: HubConfig | None  # the file as this node has loaded it.  None if this is that file
    names: list[str]  # of their systems
    here: str = ""  # that of the site whose node this is.  Empty at the office
    is_partial: bool = False  # the site's file lacks something that the office's has


@dataclass
class HubConfig:
    """A validated hub file."""

    hub: Settings
    entities: dict[str, Entity]
    systems: dict[str, System]
    flows: list[Flow]
    path: Path = Path("hub.toml")  # relative paths and Python modules are looked up beside it
    lines: dict[Keys, int] = field(default_factory=dict, repr=False)
    secrets: frozenset[str] = field(default=frozenset(), repr=False)
    file: HubConfig | None = (
        None  # all of it, if this is only the part that one hub runs; see `stages/partitions/layout.py`
    )
    partition: int | None = None  # the number of the partition whose part this is
    extension: object = field(default_factory=default_extension, repr=False)  # see `extension.extension_of`
    followed: dict[str, Group] = field(default_factory=dict)  # by system, with `new_tables` or `known_tables`
    written: Written | None = field(default=None, repr=False, compare=False)
    additions: list[Addition] = field(default_factory=list)  # which its entities and flows include
    original: HubConfig | None = field(default=None, repr=False)  # the file without those
    spelled_out: dict[str, Any] = field(default_factory=dict, repr=False)  # the entities and flows of its shorthands
    namings: list[Naming] = field(default_factory=list)  # which its flows have got
    sagas: dict[str, Saga] = field(default_factory=dict)  # its entities and flows include theirs
    stated_policies: set[tuple[str, str]] = field(default_factory=set)  # (entity, field) for each `merge` in the file
    widened_flows: set[str] = field(default_factory=set)  # that have `all_columns`, although the file does not say so
    sites: Sites | None = field(default=None, repr=False)
    without_settings: dict[str, str] = field(default_factory=dict)  # by system, why; see `config/elsewhere.py`
    implied_starts: set[tuple[str, str]] = field(default_factory=set)  # (entity, field) for each sum without `start`

    def __repr__(self) -> str:
        return f"HubConfig({str(self.path)!r})"

    @property
    def folder(self) -> Path:
        return self.path.absolute().parent

    @property
    def whole(self) -> HubConfig:
        """The whole file, also if this is only a part of it."""
        return self.file or self

    @property
    def without_additions(self) -> HubConfig:
        return self.original or self

    @property
    def as_loaded(self) -> HubConfig:
        """Return the file without anything that has come from the store."""
        return self.sites.own if self.sites and self.sites.own else self.without_additions

    @property
    def site(self) -> str:
        """Return the system of the invited site that runs this file, or an empty text."""
        return self.sites.here if self.sites else ""

    @property
    def is_partial(self) -> bool:
        return self.sites is not None and self.sites.is_partial

    @property
    def unseen_sites(self) -> set[str]:
        """At an invited site, the systems of the others.  It gets neither their tables nor their heartbeats."""
        return set(self.sites.names) - {self.site} if self.sites and self.site else set()

    def flows_of(self, system: str) -> list[Flow]:
        return list(self._flows_by_system.get(system, ()))

    def flows_about(self, entity: str) -> list[Flow]:
        return list(self._flows_by_entity.get(entity, ()))

    def flows_on(self, link: str) -> list[Flow]:
        """Return the flows of one resource of a system; see `Flow.link`."""
        return list(self._flows_by_link.get(link, ()))

    def flows_beside(self, flow: Flow) -> list[Flow]:
        """Return the flows that connect a flow's entity with its resource, which include itself."""
        link = flow.link
        return [each for each in self._flows_by_pair.get((flow.entity, flow.system), ()) if each.link == link]

    @cached_property
    def has_critical_flow(self) -> bool:
        return any(flow.tier == "critical" for flow in self.flows)

    @cached_property
    def abilities(self) -> dict[tuple[str, tuple[str, ...]], bool]:
        """The answers of `config.checks.connector_can`, since making a connector takes time for each of its flows."""
        return {}

    @cached_property
    def whole_files(self) -> dict[str, HubConfig]:
        """At a site, the last file that was made of this one and the office's.  A start asks for it several times."""
        return {}

    @cached_property
    def _flows_by_link(self) -> dict[str, list[Flow]]:
        return grouped(self.flows, attrgetter("link"))

    @cached_property
    def _flows_by_system(self) -> dict[str, list[Flow]]:
        return grouped(self.flows, attrgetter("system"))

    @cached_property
    def _flows_by_entity(self) -> dict[str, list[Flow]]:
        return grouped(self.flows, attrgetter("entity"))

    @cached_property
    def _flows_by_pair(self) -> dict[tuple[str, str], list[Flow]]:
        return grouped(self.flows, attrgetter("entity", "system"))

    def two_way(self, flow: Flow) -> bool:
        """Whether the hub both reads and writes the records that this flow is about."""
        same = [f for f in self.flows_beside(flow) if not f.movements]
        return any(f.inbound for f in same) and any(f.outbound for f in same)

    def has_personal_data(self, system: str) -> bool:
        """Whether a system's raw events can hold any: it touches an entity with personal fields, whichever it maps."""
        file = self.file or self  # another partition may have that entity
        return any(file.entities[flow.entity].has_personal_fields for flow in file.flows_of(system))

    def model_of(self, flow: Flow) -> Flow | None:
        """The flow that reads the table which `table_like` stands for."""
        readers = (each for each in self.flows_about(flow.entity) if each.inbound and not each.movements)
        return next((each for each in readers if each.system == flow.table_like and each.link != flow.link), None)

    def where(self, *keys: str | int) -> str:
        """`file:line` of a key, such as ("flows", 2, "map"), or of the nearest table around it."""
        for length in range(len(keys), 0, -1):
            if line := self.lines.get(keys[:length]):
                return f"{self.path}:{line}"
        return str(self.path)

    def redact(self, text: str) -> str:
        """Text, such as a client library's error, without the secrets of this file."""
        for secret in sorted(self.secrets, key=len, reverse=True):
            text = text.replace(secret, "***")
        return text
