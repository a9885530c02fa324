"""Upper limits of the integer settings.

They are far above any reasonable value. They catch typos, such as an extra zero or a wrong unit, that would otherwise
cause an overflow or exhaust memory much later.
"""

from __future__ import annotations

MIB = 1024 * 1024
GIB = 1024 * MIB
TIB = 1024 * GIB

MESSAGE = GIB  # one message, chunk or mapped file: gRPC and protobuf are limited to 2 GiB
MEMORY = TIB  # data held in memory or accumulated on disk
ADDRESSES = 64 * TIB  # memory maps: half of a process's address space
MANY = 1_000_000_000  # small items in memory
SOME = 1_000_000  # items that each cost a connection, a record or a call
FEW = 1_024  # threads

INTEGER_MAX = {
    **dict.fromkeys(
        ("segment_bytes", "part_bytes", "message_bytes_max", "page_bytes", "cluster.value_bytes_max",
         "cluster.part_bytes_max", "cluster.batch_bytes_max"),
        MESSAGE,
    ),
    **dict.fromkeys(
        ("checkpoint_bytes", "dirty_bytes_max", "cache_bytes_max", "merge_bytes_max", "transfer_bytes_max",
         "served_bytes_max", "send_queue_bytes_max", "query_bytes_max"),
        MEMORY,
    ),
    **dict.fromkeys(("map_bytes", "restore_bytes_max", "feed_bytes_max"), ADDRESSES),
    **dict.fromkeys(("watch_pending_max", "requests_kept"), MANY),
    **dict.fromkeys(
        ("actors_per_part_max", "members_max", "buckets_max", "calls_max", "connections_max", "bootstrap_expect",
         "edges_max", "holders_min", "retire_after", "user_streams_max", "watchers_max", "attempts", "cells_kept"),
        SOME,
    ),
    "workers": FEW,
    "cluster.key_bytes_max": 255,
    "cluster.depth_max": 64,
    "cluster.evict_after": MANY,  # s: 30 years, like every other duration
}  # fmt: skip
