"""The commands of Redis that a node does not have, and why."""

from __future__ import annotations

from crdtsync.redis.parser import Request
from crdtsync.redis.replies import ErrorReply, shown
from crdtsync.redis.session import Shared

REASONS = {
    "the store has no CRDT for lists": (
        "BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS LPUSH LPUSHX LRANGE LREM LSET "
        "LTRIM RPOP RPOPLPUSH RPUSH RPUSHX SORT SORT_RO"
    ),
    "a node has no geospatial index": (
        "GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH "
        "GEOSEARCHSTORE"
    ),
    "the store has no CRDT for streams": (
        "XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE XSETID XTRIM"
    ),
    "the store has no CRDT for bitmaps or HyperLogLogs. Use a set": (
        "BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS GETBIT PFADD PFCOUNT PFDEBUG PFMERGE PFSELFTEST SETBIT"
    ),
    "a node stores no functions. Use EVAL": "FCALL FCALL_RO FUNCTION",
    "nodes replicate by themselves, and each takes writes. Connect as to a single server": (
        "ASKING CLUSTER FAILOVER PSYNC READONLY READWRITE REPLCONF REPLICAOF ROLE SENTINEL SLAVEOF SYNC WAIT WAITAOF"
    ),
    "a node is administered with the `crdtsync` command": (
        "ACL BGREWRITEAOF BGSAVE DEBUG LASTSAVE LATENCY MEMORY MODULE MONITOR OBJECT SAVE SHUTDOWN SLOWLOG"
    ),
    "a node does not transfer keys. Use `crdtsync export` and `crdtsync import`": (
        "COPY DUMP MIGRATE MOVE RESTORE RESTORE-ASKING SWAPDB"
    ),
    "a node does not compute it. Do so in the client": "LCS LOLWUT",
}
REASON_OF = {name.encode(): reason for reason, names in REASONS.items() for name in names.split()}


def refusal(shared: Shared, request: Request) -> ErrorReply:
    """Count a command that is not in the table, and return its error. Clients recognize its first words."""
    start = f"unknown command '{shown(request[0])}'"
    reason = REASON_OF.get(request[0].upper())
    shared.note_refused("unknown" if reason is None else request[0].upper().decode())  # it may be a mistyped secret
    if reason is not None:
        return ErrorReply(f"{start} in crdtsync: {reason}.")
    arguments = ""
    for argument in request[1:]:
        if len(arguments) >= 128:
            break
        arguments += f"'{shown(argument)[: 128 - len(arguments)]}' "
    return ErrorReply(f"{start}, with args beginning with: {arguments}")
