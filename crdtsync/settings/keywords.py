"""The settings as typed keyword arguments. config.py documents them, and a test keeps the two modules in step."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict

from crdtsync.config import ClusterSettings, EdgeRole


class OpenSettings(TypedDict, total=False):
    """Keyword arguments of `open`: the fields of Config."""

    name: str
    listen: str
    advertise: str
    join: str | Sequence[str]
    bootstrap_expect: int
    insecure: bool
    tls_ca: str
    tls_cert: str
    tls_key: str
    connection_age_max: float
    cluster: ClusterSettings | Mapping[str, int]
    role: str
    buckets: str | Sequence[str]
    bucket_priorities: Mapping[str, int]
    holders_min: int
    lease: float
    edge_lease_max: float
    edges_max: int
    edge_roles: Mapping[str, EdgeRole | Mapping[str, Sequence[str]]]
    durability: str
    accept_damage: bool
    verify_on_open: str
    new_cluster: bool
    flush_interval: float
    segment_bytes: int
    journal_mapped: bool | None
    checkpoint_interval: float
    checkpoint_bytes: int
    dirty_bytes_max: int
    write_stall_max: float
    cache_bytes_max: int
    map_bytes: int
    auto_compact: bool
    backup_time_max: float
    merge_bytes_max: int
    heartbeat_interval: float
    pull_interval: float
    push_delay: float
    reconnect_max: float
    connect_timeout: float
    join_timeout: float
    part_bytes: int
    transfer_bytes_max: int
    served_bytes_max: int
    actors_per_part_max: int
    collect_interval: float
    retire_after: int
    cells_kept: int
    max_clock_skew_warn: float
    members_max: int
    buckets_max: int
    send_queue_bytes_max: int
    message_bytes_max: int
    connections_max: int
    compression: str
    keepalive_interval: float
    keepalive_timeout: float
    connect_proxy: str
    watch_pending_max: int
    feed_retention: float
    feed_bytes_max: int
    query_timeout: float
    query_bytes_max: int
    requests_kept: int
    request_age_max: float
    close_timeout: float


class ServeSettings(TypedDict, total=False):
    """Keyword arguments of `serve`: the fields of ServeConfig."""

    serve: str
    admin: str
    insecure: bool
    message_bytes_max: int
    wait_max: float
    page_bytes: int
    restore_bytes_max: int
    calls_max: int
    watchers_max: int
    workers: int
    connections_max: int
    connection_age_max: float
    connection_age_grace: float
    keepalive_interval: float
    keepalive_timeout: float
    stop_grace: float


class ConnectSettings(TypedDict, total=False):
    """Keyword arguments of `connect`: the fields of ConnectConfig."""

    timeout: float
    attempt_timeout: float
    connect_timeout: float
    attempts: int
    backoff_min: float
    backoff_max: float
    retry_elsewhere: str
    message_bytes_max: int
    session: str
    shuffle: bool
    insecure: bool
    tls_ca: str
    tls_cert: str
    tls_key: str
    tls_node: str
    token: str
    keepalive_interval: float
    keepalive_timeout: float
