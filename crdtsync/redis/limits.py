"""The limits of the Redis listener. docs/redis_page.py lists them in the reference."""

from __future__ import annotations

from crdtsync.config import KIB, MIB

DATABASES = 16
CONNECTIONS_MAX = 10_000
NAME_BYTES_MAX = 32 * KIB  # of a key or a field
PATTERN_BYTES_MAX = KIB
INLINE_BYTES_MAX = 64 * KIB  # of a command that is typed as one line
ARGUMENTS_MAX = 100_000  # of one command
ARGUMENT_OVERHEAD = 64  # bytes that an argument counts in addition to its length
REQUEST_BYTES_MAX = 16 * MIB  # of one command, and of all commands of one MULTI
ANONYMOUS_BYTES_MAX = 16 * KIB  # of an incomplete command, while the connection still has to authenticate
READ_BYTES = 64 * KIB  # read from a socket at once. More is read when those requests have run
REPLY_BYTES_MAX = 64 * MIB  # of one reply
WHOLE_KEY_BYTES_MAX = 256 * MIB  # of a hash or set that one command reads whole
UNREAD_BYTES_MAX = 64 * MIB  # of a connection's replies. Beyond it, its commands wait until it reads
STALL_SECONDS = 20.0  # such a connection is closed if it reads nothing for this long
BUFFERED_BYTES_MAX = 512 * MIB  # of the requests and replies of all connections. Beyond it, the largest is closed
HANDSHAKE_SECONDS = 10.0
WATCHED_MAX = 1000  # keys of one connection
CURSOR_BYTES_MAX = 16 * MIB  # of the positions of all scans. Beyond it, the oldest are forgotten
TURN_SECONDS = 0.02  # after a client's slow commands have taken this long, the other clients are served
SCRIPT_SECONDS = 30.0  # of processor time
SCRIPT_STALL_SECONDS = 2.0  # of processor time without progress, which scripts/allowance.py defines
SCRIPT_MEMORY_MAX = 64 * MIB
SCRIPT_BYTES_MAX = 256 * KIB  # of a script's source. No limit of time can interrupt the compiler
UNMEASURED_BYTES_MAX = 10_000  # of the commands that a script may send before the size of its rows is checked
SCRIPT_CACHE_BYTES_MAX = 16 * MIB  # of all sources. Beyond it, the least recently used are forgotten
CLAIMS_MAX = 10_000  # locks that the node remembers for one database. Beyond it, the oldest are forgotten
CLAIM_BYTES_MAX = 256  # of the encoded value of such a lock
INDEXED_MAX = 5_000_000  # entries in the indexes of one database. Beyond it, the least recently used are dropped
REMOVED_AT_ONCE = 5000  # rows that a command removes in one step, where it may take several
UNHEARD_BYTES_MAX = 32 * MIB  # of the messages that a subscriber has not read. Beyond it, it is disconnected
RELAYED_BYTES_MAX = 32 * MIB  # of the messages that wait for one member, and of those of one transaction
SUBSCRIPTION_BYTES_MAX = 64 * MIB  # of the subscriptions of all connections
