"""Settings of nodes, servers and clients, as frozen structs.

The comment on each field gives its unit ("s" for seconds) and meaning; `--help` and the reference docs are generated
from these comments. `ClusterSettings` must be equal on all members and are compared at the handshake. All other
settings are local to a process.
"""

from __future__ import annotations

import difflib
import ipaddress
import math
import os
import re
from collections.abc import Collection, Mapping
from typing import Any, TypeVar

import msgspec

from crdtsync.errors import ConfigError, InsecureAddress
from crdtsync.settings.bounds import INTEGER_MAX, MANY, SOME
from crdtsync.settings.http_proxy import parse_proxy, without_password
from crdtsync.settings.removed import OF_CLIENT, OF_NODE, OF_SERVER, removed_setting

KIB, MIB = 1024, 1024 * 1024
PART_BYTES = 512 * KIB
TLS_FILES = ("tls_ca", "tls_cert", "tls_key")
HOST_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_:%")
ROLES = ("member", "edge")
DURABILITIES = ("group", "each", "os")
COMPRESSIONS = ("auto", "off")
VERIFICATIONS = ("unclean", "always", "never")
SESSIONS = ("none", "writes", "reads")
RETRIES = ("never", "idempotent")
EVICT_AFTER_MIN = 10  # s: with less, a restart or a busy machine would look like a lost member
SECONDS_MAX = 1e9  # limit of any duration: 30 years; system clocks and timeouts overflow not far beyond
MS_MAX = 2**31 - 1  # the longest duration that gRPC and message fields accept: 24 days
RECORDS_PER_MEMBER = 4  # records_max, as a multiple of members_max
LINKS_MIN = 2048  # incoming links from peers that a node accepts, however low members_max is
NAMES_PER_BUCKET = 16  # bucket_names_max, as a multiple of buckets_max
PATTERNS_MAX = 256  # bucket patterns in one setting; a member's patterns travel in its member record
PATTERN_BYTES_MAX = 64  # as for a bucket name, not counting the "*"
RESERVED_BUCKETS = "~crdtsync-"  # prefix of the buckets that every member holds, and no edge node
SITE_BUCKETS = "~site-"  # + its name: the bucket of a hub's invited site
SITE_ROLE = "~site"  # the edge role of such a site's certificate. `edge_roles` cannot have this name
EDGE_ROLE = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}\Z")
ZERO_ALLOWED = ("bootstrap_expect", "lease", "retire_after")
ACTOR_HEADROOM_DIVISOR = 16  # 1/16 of actors_per_part_max is headroom; see actors_max


class ClusterSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Settings that all members must share. A mismatch fails the handshake with an error that names the setting."""

    value_bytes_max: int = MIB  # maximum size of one encoded value, which must fit in one chunk of a transfer; an
    # element of a set is limited to 64 KiB
    key_bytes_max: int = 255  # maximum length of a key or field name in UTF-8 bytes; names become part of LMDB keys,
    # which are limited to 511 bytes
    depth_max: int = 16  # maximum nesting depth of maps, and of lists or dicts within a value
    part_bytes_max: int = 8 * MIB  # maximum size of one chunk of a transfer between nodes; a larger row is sent in
    # fragments
    batch_bytes_max: int = 4 * MIB  # maximum size of the rows of one batch; it must be below part_bytes_max, so that a
    # batch is never split into chunks
    evict_after: int = 0  # s without hearing from a member after which a node votes to evict that member, which removes
    # it from the cluster; time during which the voting node is stopped does not count; 0: never


class EdgeRole(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The buckets that edge nodes of one role may use. In a pattern, "{name}" stands for the edge node's name."""

    read: tuple[str, ...] = ()  # patterns of the buckets that it may read
    write: tuple[str, ...] = ()  # patterns of the buckets that it may read and write


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Settings of one node. `crdtsync.open(path, **settings)` takes each as a keyword argument."""

    # -- identity and addresses
    name: str = ""  # node name, unique in the cluster; if it is empty, the node generates a name at its first start and
    # keeps it
    listen: str = ""  # "host:port" on which to accept peers; port 0 picks a free port; if it is empty, the node accepts
    # no peers, and only connects to the addresses in join
    advertise: str = ""  # address at which peers reach this node; by default the listen address, so you must set it if
    # the node listens on 0.0.0.0 or [::]
    join: tuple[str, ...] = ()  # addresses of members through which this node joins the cluster
    bootstrap_expect: int = 0  # number of empty nodes that start a new cluster together; they find each other through
    # the addresses in `join`; with 0, a node with such addresses can only join an existing cluster
    insecure: bool = False  # allow plaintext on non-loopback addresses, and to loopback ports of other users
    tls_ca: str = ""  # PEM file of trusted certificate authorities; with tls_cert and tls_key it turns TLS on
    tls_cert: str = ""  # PEM file of this node's certificate, followed by any intermediate certificates
    tls_key: str = ""  # PEM file of the certificate's private key, not encrypted
    connection_age_max: float = 3600.0  # s after which a TLS connection to a peer is reopened, so that an expired
    # certificate stops working
    cluster: ClusterSettings = ClusterSettings()

    # -- buckets and edge nodes
    role: str = "member"  # member | edge: an edge node accepts no connections from peers, has no vote, and is forgotten
    # if it stays offline for longer than its lease
    buckets: tuple[str, ...] = ()  # buckets that this node holds, as names or "prefix*"; empty: all
    bucket_priorities: dict[str, int] = {}  # priorities of buckets, by name or "prefix*"; changes to a bucket with a
    # higher priority are sent first, and an unlisted bucket has priority 0
    holders_min: int = 2  # status() warns if fewer members than this hold a bucket, unless every member holds it
    lease: float = 0.0  # s for which members keep deletions (tombstones) for this edge node while it is offline; 0
    # means cluster.evict_after if that is set, and otherwise 30 days
    edge_lease_max: float = 30 * 86_400.0  # s that an edge node's `lease` may last at most; this member grants no
    # longer lease
    edges_max: int = 10_000  # maximum number of edge nodes that have a lease on this member
    edge_roles: dict[str, EdgeRole] = {}  # for each role that an edge node's certificate can have, the patterns of the
    # buckets that the node may `read` and `write`; "{name}" in a pattern stands for the edge node's name

    # -- durability and storage
    durability: str = "group"  # group | each | os: whether the node syncs writes to disk in groups, syncs each write,
    # or leaves that to the operating system
    accept_damage: bool = False  # open a corrupt store anyway; the node uses the intact data, and sets the corrupt data
    # aside
    verify_on_open: str = "unclean"  # unclean | always | never: when a starting node verifies every page of its LMDB
    # database; "unclean" means after a shutdown that was not clean
    new_cluster: bool = False  # start a new cluster from a restored directory, or from a node that has left its
    # cluster; set it for one start only
    flush_interval: float = 0.002  # s that a write waits, at most, for other writes to share its fdatasync
    segment_bytes: int = 16 * MIB  # size of one segment file of the write-ahead log
    journal_mapped: bool | None = None  # whether the write-ahead log is written with mmap (True) or pwrite (False);
    # None chooses mmap on ext4, XFS, tmpfs and overlay, and pwrite on other file systems or if durability is "each"
    checkpoint_interval: float = 1.0  # s between checkpoints, which write the changed rows from memory to the LMDB
    # database; while peers lag, the interval can be up to five times as long
    checkpoint_bytes: int = 64 * MIB  # size of the changed rows in memory at which a checkpoint starts early
    dirty_bytes_max: int = 128 * MIB  # size of the changed rows in memory at which writes stall until a checkpoint, and
    # peers are asked to retry later
    write_stall_max: float = 10.0  # s that a stalled write waits before it raises Overloaded
    cache_bytes_max: int = 64 * MIB  # size of the in-memory cache of rows that are already in the LMDB database
    map_bytes: int = 64 * 1024 * MIB  # size of LMDB's sparse memory map, which grows when 80 % of it is used
    auto_compact: bool = True  # compact the LMDB database in the background when most of its file has been unused for
    # some time
    backup_time_max: float = 6 * 3600.0  # s that a backup may take; a running backup keeps LMDB from reusing freed
    # pages, so the database file can grow meanwhile
    merge_bytes_max: int = 256 * MIB  # maximum size of the rows that merging a backup may add to one bucket; they are
    # added in one atomic step

    # -- replication
    heartbeat_interval: float = 1.0  # s between heartbeats, which send the version vectors to every peer
    pull_interval: float = 1.0  # s on average between the requests in which a node asks a random peer for the changes
    # that it lacks (anti-entropy)
    push_delay: float = 0.0005  # s that writes are collected before they are pushed to peers
    reconnect_max: float = 2.0  # s that a node waits at most between attempts to connect to a peer; the wait is
    # randomised
    connect_timeout: float = 5.0  # s that connecting to a peer may take
    join_timeout: float = 30.0  # s that a joining node waits for a member to admit it, and then for each chunk of the
    # member's snapshot
    part_bytes: int = PART_BYTES  # target size of the chunks in which a node sends a delta, which is the set of rows
    # that a peer lacks
    transfer_bytes_max: int = 64 * MIB  # if a delta is larger than this, the node sends a snapshot of the bucket
    # instead; if the two nodes have different values, the lower one applies
    served_bytes_max: int = 256 * MIB  # maximum size of the rows that the node has read for peers but not yet sent;
    # above it, further large requests wait in a queue
    actors_per_part_max: int = 65_536  # maximum number of actors in one version vector or chunk; a node becomes a new
    # actor when it first writes after each start
    collect_interval: float = 1.0  # s between rounds of tombstone garbage collection
    retire_after: int = 4  # when a bucket's version vector has this many actors from earlier runs of nodes, the cluster
    # removes (retires) them; 0: never
    cells_kept: int = 32  # retired runs whose own totals a counter keeps; beyond that number the cluster adds them up
    # (folds them), which keeps reads fast
    max_clock_skew_warn: float = 1.0  # s of difference from a peer's clock above which the node logs the
    # difference, and goes by the cluster's time if its own clock is the wrong one
    members_max: int = 1024  # the cluster admits no new node once it has this many members, counting former members
    buckets_max: int = 1024  # maximum number of buckets with data on one node; a second limit, which is 16 times as
    # high, also counts the buckets that have been emptied
    send_queue_bytes_max: int = 64 * MIB  # if more than this is waiting to be sent on a connection to a peer, the node
    # closes that connection
    message_bytes_max: int = 16 * MIB  # maximum size of one frame that is sent to or received from a peer
    connections_max: int = 4096  # maximum number of incoming connections; the node also limits them to a third of the
    # open file limit
    compression: str = "auto"  # auto | off: with "auto", nodes compress their traffic with zstd for large transfers and
    # on slow networks
    keepalive_interval: float = 5.0  # s without incoming traffic after which the node pings a peer
    keepalive_timeout: float = 20.0  # s that the node waits for the reply to such a ping before it closes the
    # connection
    connect_proxy: str = ""  # "[user:password@]host:port" of an HTTP CONNECT proxy for outgoing links; empty: none

    # -- change feed, requests and shutdown
    watch_pending_max: int = 100_000  # number of changes by which a watcher may fall behind before the node closes it
    feed_retention: float = 86_400.0  # s for which the change feed still reports a deletion after its tombstone has
    # been garbage-collected
    feed_bytes_max: int = 256 * MIB  # maximum size of the deletions that are kept for feed_retention, at about 70 bytes
    # each; above it, the oldest are dropped
    query_timeout: float = 10.0  # s that a SQL query may run; a remote caller can ask for a shorter limit, but not for
    # a longer one
    query_bytes_max: int = 256 * MIB  # maximum memory for the result of one SQL query; the same limit applies
    # separately to its intermediate values
    requests_kept: int = 300_000  # number of request ids that the node holds in memory, at about 250 bytes each; it
    # refuses the retry of an older id that a client has generated
    request_age_max: float = 86_400.0  # s for which a request id is remembered; it must be longer than any caller goes
    # on retrying
    close_timeout: float = 5.0  # s that close() spends pushing unsent writes

    def validate(self) -> Config:
        """Return self, or raise a ConfigError that names the invalid setting and its allowed values."""
        if self.durability not in DURABILITIES:
            raise ConfigError(f"durability is {self.durability!r}; it may be one of {', '.join(DURABILITIES)}.")
        if self.verify_on_open not in VERIFICATIONS:
            raise ConfigError(
                f"verify_on_open is {self.verify_on_open!r}; it may be one of {', '.join(VERIFICATIONS)}."
            )
        if self.compression not in COMPRESSIONS:
            raise ConfigError(f"compression is {self.compression!r}; it may be one of {', '.join(COMPRESSIONS)}.")
        for name in self.__struct_fields__:
            if name not in ZERO_ALLOWED or not getattr(self, name) <= 0:
                _check_positive(name, getattr(self, name))
        for name in self.cluster.__struct_fields__:
            if name != "evict_after":
                _check_positive(f"cluster.{name}", getattr(self.cluster, name))
        after = self.cluster.evict_after
        if after != 0 and not EVICT_AFTER_MIN <= after <= SECONDS_MAX:
            raise ConfigError(
                f"cluster.evict_after is {after}; it may be 0 (never), or {EVICT_AFTER_MIN} to {SECONDS_MAX:,.0f} s."
            )
        if after and after < 5 * self.heartbeat_interval:
            raise ConfigError("cluster.evict_after must be at least five times heartbeat_interval.")
        if self.cluster.batch_bytes_max >= self.cluster.part_bytes_max:
            raise ConfigError("cluster.batch_bytes_max must be below cluster.part_bytes_max: a batch is never split.")
        if self.cluster.value_bytes_max > self.cluster.batch_bytes_max // 2:
            raise ConfigError("cluster.value_bytes_max must be at most half of cluster.batch_bytes_max.")
        # Receivers accept 1 MiB more than part_bytes_max, for the last row of a chunk, so the default always fits.
        if self.part_bytes > max(self.cluster.part_bytes_max, PART_BYTES):
            raise ConfigError(f"part_bytes is {self.part_bytes:,}; it must be at most cluster.part_bytes_max.")
        if self.cluster.part_bytes_max > self.message_bytes_max - MIB:
            raise ConfigError("cluster.part_bytes_max must leave 1 MiB of message_bytes_max for the frame.")
        if self.segment_bytes < 2 * self.cluster.batch_bytes_max:
            raise ConfigError("segment_bytes must be at least twice cluster.batch_bytes_max.")
        _check_placement(self)
        _check_edge(self)
        _check_spoke(self)
        _check_tls_files(self)
        if self.connect_proxy:
            check_address("connect_proxy", parse_proxy(self.connect_proxy).address, self.anywhere)
        for what in () if self.is_edge else ("listen", "advertise"):
            if address := getattr(self, what):
                check_address(what, address, self.anywhere)
        for address in (*self.join, self.advertise):
            if address and split_address("join", address)[1] == 0:
                raise ConfigError(f"{address!r} cannot be dialed: port 0 is for listen only.")
        for address in self.join:
            check_address("join", address, self.anywhere)
        if not self.is_edge:
            _check_advertised(self)
        _check_bootstrap(self)
        return self

    def __repr__(self) -> str:
        shown = msgspec.structs.asdict(self) | {"connect_proxy": without_password(self.connect_proxy)}
        return f"Config({', '.join(f'{name}={value!r}' for name, value in shown.items())})"

    @property
    def is_edge(self) -> bool:
        """Whether this is an edge node, which ignores `listen` and `advertise`."""
        return self.role == "edge"

    @property
    def is_site(self) -> bool:
        """Whether this is the edge node of a hub's invited site, whose certificate is that of a node."""
        return self.is_edge and bool(self.buckets) and self.buckets == site_buckets(site_of_bucket(self.buckets[0]))

    @property
    def is_spoke(self) -> bool:
        """Whether this is a member that opens no port, and reaches the others through the addresses in `join`."""
        return bool(self.join) and not self.listen and not self.is_edge

    @property
    def actors_max(self) -> int:
        """The size of a bucket's version vector at which a new incarnation may no longer write to the bucket.

        RULE: this stays below the limit accepted from peers, because several incarnations can start writing
        concurrently, each checking only its own version vector.
        """
        return self.actors_per_part_max - self.actors_per_part_max // ACTOR_HEADROOM_DIVISOR

    @property
    def bucket_names_max(self) -> int:
        """The limit of buckets, including emptied ones. Those keep their version vectors, or data could return."""
        return NAMES_PER_BUCKET * self.buckets_max

    @property
    def links_max(self) -> int:
        """The limit of incoming links from peers. A member has two while it renews one."""
        return max(LINKS_MIN, 2 * self.members_max)

    @property
    def records_max(self) -> int:
        """The maximum number of member records accepted from a peer.

        RULE: this stays far above `members_max`. Each sponsor checks only its own member list, so several can fill the
        last place concurrently. If members then rejected each other's lists, the cluster would split permanently.
        """
        return RECORDS_PER_MEMBER * self.members_max

    @property
    def anywhere(self) -> bool:
        """Whether non-loopback addresses are allowed, because TLS is on or `insecure` is set."""
        return bool(self.tls_cert) or self.insecure


class ServeConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Settings of one server. `crdtsync.serve(node, **settings)` takes each as a keyword argument."""

    # -- addresses
    serve: str = "127.0.0.1:0"  # "host:port" or "unix:/path" of the Data service; port 0 picks a free one
    admin: str = ""  # address, in the same form, of a separate listener with the Admin service; empty: none
    insecure: bool = False  # allow plaintext on non-loopback addresses; if the node has TLS files, TCP uses TLS

    # -- limits per call
    message_bytes_max: int = 8 * MIB + 64 * KIB  # maximum size of one request or response; the default has room for
    # the largest string that the store accepts
    wait_max: float = 300.0  # s that a call may wait, for example until the node has the writes of a token or has left
    # the cluster; an earlier deadline of the call still applies
    page_bytes: int = 256 * KIB  # target size of a page of scan results, set elements or changes
    restore_bytes_max: int = 16 * 1024 * MIB  # maximum size of the backup files of one restore, which the node keeps on
    # its disk until it has merged them

    # -- limits per server
    calls_max: int = 1024  # maximum number of concurrent calls, including streams but not those of watchers_max
    watchers_max: int = 16_384  # maximum number of concurrent watches, consumers and live queries together
    workers: int = 4  # number of threads for large requests; SQL queries, admin calls, calls of sync_now and calls that
    # wait each have a further pool of this size

    # -- connections
    connections_max: int = 4096  # maximum number of connections to each address that the server listens on; it also
    # limits them to a third of the open file limit
    connection_age_max: float = 21_600.0  # s after which the server asks a client to reconnect, so that new
    # certificates take effect
    connection_age_grace: float = 300.0  # s that running calls get to finish after connection_age_max is reached
    keepalive_interval: float = 20.0  # s without incoming traffic after which the server pings a client
    keepalive_timeout: float = 10.0  # s that the server waits for the reply to such a ping before it closes the
    # connection
    stop_grace: float = 5.0  # s that calls get to finish when the server stops

    def validate(self) -> ServeConfig:
        """Return self, or raise a ConfigError that names the invalid setting and its allowed values."""
        for name in self.__struct_fields__:
            _check_positive(name, getattr(self, name))
        if self.message_bytes_max < 64 * KIB or self.page_bytes > self.message_bytes_max // 2:
            raise ConfigError("message_bytes_max must be at least 64 KiB, and twice page_bytes.")
        for what in ("serve", "admin"):
            address = getattr(self, what)
            if address and not is_socket(what, address):
                split_address(what, address)  # whether a non-loopback address is allowed depends on the node's TLS
        if not self.serve and not self.admin:
            raise ConfigError("Neither serve nor admin has an address.")
        return self


class ConnectConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Settings of one client. `crdtsync.connect(address, **settings)` takes each as a keyword argument."""

    # -- one call
    timeout: float = 15.0  # s that a call may take, including its retries; the default is longer than a node takes to
    # restart
    attempt_timeout: float = 5.0  # s that one attempt may take before the call is retried
    connect_timeout: float = 5.0  # s that a node may take to identify itself
    attempts: int = 1000  # maximum number of attempts for one call, on all nodes together; a call usually reaches its
    # timeout first
    backoff_min: float = 0.05  # s that the first pause between attempts lasts at most; the client pauses only after it
    # has tried every node
    backoff_max: float = 2.0  # s that any pause between attempts lasts at most; each pause is a random fraction of a
    # limit that doubles from backoff_min up to this value
    retry_elsewhere: str = "never"  # never | idempotent: whether idempotent writes may be retried on another node
    message_bytes_max: int = 16 * MIB  # maximum size of one request or response; the server's limit also applies

    # -- several nodes
    session: str = "writes"  # none | writes | reads: what another node must have received before the client uses it
    # after a failover; with "writes", it must have the client's own writes; with "reads", it must also have all writes
    # that the client has read
    shuffle: bool = False  # start with a random address instead of the first, to spread clients over nodes

    # -- security
    insecure: bool = False  # allow plaintext on non-loopback addresses, and to loopback ports of other users
    tls_ca: str = ""  # PEM file of trusted certificate authorities; with tls_cert and tls_key it turns TLS on
    tls_cert: str = ""  # PEM file of this client's certificate
    tls_key: str = ""  # PEM file of the certificate's private key, not encrypted
    tls_node: str = ""  # node name that the server's certificate must have; if it is empty, any node with a certificate
    # from a trusted authority is accepted
    token: str = ""  # bearer token from `crdtsync access token create`; for an address other than loopback, it needs
    # TLS

    # -- connections
    keepalive_interval: float = 10.0  # s without incoming traffic after which the client pings the node, while a call
    # is active
    keepalive_timeout: float = 5.0  # s that the client waits for the reply to such a ping before it closes the
    # connection

    def validate(self) -> ConnectConfig:
        """Return self, or raise a ConfigError that names the invalid setting and its allowed values."""
        for name in self.__struct_fields__:
            _check_positive(name, getattr(self, name))
        for name, choices in (("session", SESSIONS), ("retry_elsewhere", RETRIES)):
            if getattr(self, name) not in choices:
                raise ConfigError(f"{name} is {getattr(self, name)!r}; it may be one of {', '.join(choices)}.")
        _check_tls_files(self)
        if self.tls_node and not self.tls_cert:
            raise ConfigError("tls_node needs TLS: give tls_ca, tls_cert and tls_key, too.")
        if len(self.token) > 256 or not all("!" <= character <= "~" for character in self.token):
            raise ConfigError("token is not an access token.", hint="Create one with `crdtsync access token create`.")
        return self

    def __repr__(self) -> str:
        shown = msgspec.structs.asdict(self) | {"token": "***" if self.token else ""}
        return f"ConnectConfig({', '.join(f'{name}={value!r}' for name, value in shown.items())})"

    @property
    def anywhere(self) -> bool:
        """Whether non-loopback addresses are allowed, because TLS is on or `insecure` is set."""
        return bool(self.tls_cert) or self.insecure


S = TypeVar("S", Config, ServeConfig, ConnectConfig)
REMOVED: dict[type, tuple[str, ...]] = {Config: OF_NODE, ServeConfig: OF_SERVER, ConnectConfig: OF_CLIENT}


def make_config(settings: Mapping[str, Any]) -> Config:
    """Build and validate a Config from names and plain values (TOML, environment, keyword arguments)."""
    plain = dict(settings)
    for name in ("join", "buckets"):
        if isinstance(plain.get(name), str):
            plain[name] = [plain[name]]
    plain |= {name: os.fspath(plain[name]) for name in TLS_FILES if isinstance(plain.get(name), os.PathLike)}
    if isinstance(plain.get("cluster"), ClusterSettings):
        plain["cluster"] = msgspec.to_builtins(plain["cluster"])
    check_names(plain, Config)
    if isinstance(plain.get("cluster"), Mapping):
        check_names(plain["cluster"], ClusterSettings, "cluster.")
    return _converted(plain, Config)


def make_serve_config(settings: Mapping[str, Any]) -> ServeConfig:
    """Build and validate a ServeConfig from names and plain values."""
    check_names(settings, ServeConfig)
    return _converted(dict(settings), ServeConfig)


def make_connect_config(settings: Mapping[str, Any]) -> ConnectConfig:
    """Build and validate a ConnectConfig from names and plain values."""
    check_names(settings, ConnectConfig)
    return _converted(dict(settings), ConnectConfig)


def _converted(plain: dict[str, Any], kind: type[S]) -> S:
    try:
        return msgspec.convert(plain, kind).validate()
    except msgspec.ValidationError as error:
        what, at, where = str(error).partition(" - at `$.")
        raise ConfigError(f"Invalid settings: {where.rstrip('`') + ': ' if at else ''}{what}.") from error


def check_names(settings: Mapping[str, Any], known: type[msgspec.Struct], within: str = "") -> None:
    """Raise ConfigError for a removed setting, or for an unknown one, suggesting the closest known name."""
    for name in settings:
        if name in REMOVED.get(known, ()):
            raise removed_setting(name)
        if name not in known.__struct_fields__:
            if not within and name in ClusterSettings.__struct_fields__:
                near = [f'cluster={{"{name}": ...}}']
            else:
                near = difflib.get_close_matches(str(name), known.__struct_fields__, 1)
            hint = f"Did you mean {near[0]}?" if near else "docs/reference/settings.md lists them."
            raise ConfigError(f"There is no setting {within}{name}.", hint=hint)


def _check_tls_files(config: Config | ConnectConfig) -> None:
    given = [setting for setting in TLS_FILES if getattr(config, setting)]
    if given and len(given) < len(TLS_FILES):
        missing = ", ".join(setting for setting in TLS_FILES if setting not in given)
        raise ConfigError(f"TLS needs {', '.join(TLS_FILES)} together; missing: {missing}.")


def _check_advertised(config: Config) -> None:
    """Reject a wildcard as the advertised address: a member that dialed it would reach itself."""
    what = "advertise" if config.advertise else "listen"
    address = getattr(config, what)
    if address and is_wildcard(split_address(what, address)[0]):
        raise ConfigError(
            f"{what} is {address!r}, which is every address of this machine; advertise must say where others reach it.",
            hint='Set advertise to an address that all members can dial, such as "10.0.0.1:7400", or listen on that.',
        )


def _check_placement(config: Config) -> None:
    for name in ("lease", "retire_after"):
        if getattr(config, name) < 0:
            raise ConfigError(f"{name} is {getattr(config, name)}; it must be 0 or above.")
    check_patterns("buckets", config.buckets)
    check_patterns("bucket_priorities", config.bucket_priorities)
    for pattern, priority in config.bucket_priorities.items():
        if abs(priority) > SOME:
            raise ConfigError(f"bucket_priorities gives {pattern!r} {priority:,}; it may be {-SOME:,} to {SOME:,}.")
    for name, role in config.edge_roles.items():
        check_edge_role(name)
        check_patterns(f"edge_roles.{name}", role.read + role.write)
        for pattern in role.read + role.write:
            if set(pattern.replace("{name}", "")) & set("{}"):
                raise ConfigError(f"edge_roles.{name} has the pattern {pattern!r}; the only placeholder is {{name}}.")


def _check_edge(config: Config) -> None:
    if config.role not in ROLES:
        raise ConfigError(f"role is {config.role!r}; it may be one of {', '.join(ROLES)}.")
    if not config.is_edge:
        return
    if not config.join:
        raise ConfigError("An edge node needs join.", hint="Set join to the listen addresses of one or more servers.")
    for name in ("bootstrap_expect", "new_cluster", "edge_roles"):
        if getattr(config, name):
            raise ConfigError(f'{name} is a setting of members, and role is "edge".', hint=f"Remove {name}.")
    for pattern in config.buckets:
        if pattern.startswith(RESERVED_BUCKETS):
            raise ConfigError(f"buckets has {pattern!r}; an edge node cannot hold a reserved bucket.")


def check_patterns(what: str, patterns: Collection[str]) -> None:
    """Raise a ConfigError that names the setting `what`, unless each pattern is a bucket name or "prefix*"."""
    if len(patterns) > PATTERNS_MAX:
        raise ConfigError(f"{what} has {len(patterns):,} patterns; it may have {PATTERNS_MAX}.", hint='Use "prefix*".')
    for pattern in patterns:
        size = len(pattern.removesuffix("*").encode(errors="replace"))
        if not pattern or size > PATTERN_BYTES_MAX or "*" in pattern[:-1] or not pattern.isprintable():
            raise ConfigError(
                f"{what} has the pattern {pattern!r}; it must be a bucket name of 1 to {PATTERN_BYTES_MAX} bytes, or a "
                'prefix followed by one "*".'
            )


def site_buckets(name: str) -> tuple[str, str]:
    """Return the only buckets that an invited site may use: that of its records, and that of its logs."""
    return SITE_BUCKETS + name, f"{SITE_BUCKETS}{name}.log"


def site_of_bucket(bucket: str) -> str:
    """Return the invited site whose records are in a bucket, or "" for any other bucket."""
    name = bucket.removeprefix(SITE_BUCKETS)
    return name if name != bucket and "." not in name else ""


def check_edge_role(name: str) -> str:
    """Return the name of a role of edge certificates, or raise ConfigError."""
    if not EDGE_ROLE.match(name):
        raise ConfigError(f'The edge role {name!r} must be a-z or 0-9, followed by up to 62 of those, "-" and "_".')
    return name


def _check_spoke(config: Config) -> None:
    for name in ("advertise", "bootstrap_expect", "buckets") if config.is_spoke else ():
        if getattr(config, name):
            text = f"{name} needs listen: the other members must be able to dial this one."
            raise ConfigError(text, hint=f"Set listen, or remove {name}.")


def _check_bootstrap(config: Config) -> None:
    expect = config.bootstrap_expect
    if not 0 <= expect <= config.members_max:
        raise ConfigError(f"bootstrap_expect is {expect}; it may be 0 (off) to members_max, {config.members_max:,}.")
    if expect and not config.join:
        raise ConfigError(
            "bootstrap_expect needs join: the nodes must find each other.",
            hint="Set join to the listen addresses of all nodes, or to one DNS name that has them all.",
        )


def _check_positive(name: str, value: object) -> None:
    if isinstance(value, int | float) and not isinstance(value, bool) and not 0 < value < math.inf:  # also true for NaN
        raise ConfigError(f"{name} is {value}; it must be a number above 0.")
    if isinstance(value, float) and value > SECONDS_MAX:
        raise ConfigError(f"{name} is {value:g}; it may be {SECONDS_MAX:,.0f} at most.")
    if type(value) is int and value > (limit := INTEGER_MAX.get(name, MANY)):
        raise ConfigError(f"{name} is {value:,}; it may be {limit:,} at most.")


def milliseconds(seconds: float) -> int:
    """Convert to integer milliseconds, clamped to the range from 1 to MS_MAX."""
    return max(1, int(min(seconds * 1000, MS_MAX)))


def is_socket(what: str, address: str) -> bool:
    """Return whether an address is "unix:PATH". Raises ConfigError if PATH is not a valid socket path."""
    path = address.removeprefix("unix:")
    if path != address and (not path or "\0" in path or path.startswith("//")):
        raise ConfigError(f"{what} is {address!r}; it must be unix: and the path of a file.")
    return path != address


def split_address(what: str, address: str) -> tuple[str, int]:
    """Split "host:port" or "[v6]:port" into (host, port). Raises ConfigError, which names the setting `what`."""
    if "@" in address:
        raise ConfigError(f"{what} is {without_password(address)!r}; it must be host:port, without a user or password.")
    host, colon, port = address.rpartition(":")
    if not colon or not host or not port.isascii() or not port.isdigit() or len(port) > 5 or int(port) > 65535:
        raise ConfigError(f"{what} is {address!r}; it must be host:port with a port from 0 to 65535.")
    return host.removeprefix("[").removesuffix("]"), int(port)


def check_address(what: str, address: str, anywhere: bool) -> None:
    """Raise InsecureAddress for a non-loopback address, unless `anywhere` allows it (see `Config.anywhere`)."""
    host, _ = split_address(what, address)
    if not anywhere and not is_loopback(host):
        raise InsecureAddress(f"{what} {address!r} is not a loopback address, and traffic is not encrypted.")


def check_can_serve(what: str, address: str, config: Config) -> None:
    """Raise ConfigError for a TCP listener of an edge node with TLS, whose certificate no client would accept."""
    if config.is_edge and not config.is_site and config.tls_cert and not is_socket(what, address):
        raise ConfigError(
            f"{what} is {address!r}, but the certificate of an edge node is not valid for a server.",
            hint="Set http_cert and http_key." if what == "http" else f"Set {what} to unix:PATH.",
        )


def is_wildcard(host: str) -> bool:
    """Return whether `host` is 0.0.0.0 or ::, which stand for all addresses of a machine."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def is_loopback(host: str) -> bool:
    """Return whether `host` is "localhost" or a loopback address."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
