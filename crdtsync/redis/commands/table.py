"""The table of all commands, and COMMAND, which describes it."""

from __future__ import annotations

from crdtsync.redis.commands.channels import CHANNELS
from crdtsync.redis.commands.connection import CONNECTION, unknown_subcommand
from crdtsync.redis.commands.expiry import EXPIRY
from crdtsync.redis.commands.hashes import HASHES
from crdtsync.redis.commands.keys import KEYS
from crdtsync.redis.commands.scripts import SCRIPTS
from crdtsync.redis.commands.sets import SETS
from crdtsync.redis.commands.sorted_sets import SORTED_SETS
from crdtsync.redis.commands.spec import Command, Kind
from crdtsync.redis.commands.strings import COUNTERS, STRINGS
from crdtsync.redis.commands.transactions import TRANSACTIONS
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import array, bulk, integer
from crdtsync.redis.session import Session

FLAGS = {Kind.READ: [b"+readonly\r\n"], Kind.WRITE: [b"+write\r\n"]}
SHARD_CHANNELS = {"SPUBLISH": (1, 1, 1), "SSUBSCRIBE": (1, -1, 1), "SUNSUBSCRIBE": (1, -1, 1)}  # listed like keys
EMPTY_PARTS = 4  # ACL categories, tips, key specifications and subcommands


@CONNECTION.session(
    "COMMAND", -1, difference="It is supported without a subcommand, and with `COUNT`, `INFO` or `LIST`."
)
def command(session: Session, request: Request) -> bytes:
    action = request[1].upper() if len(request) > 1 else b"INFO"
    if action == b"COUNT":
        return integer(len(COMMANDS))
    if action == b"LIST":
        return array(bulk(name.lower()) for name in COMMANDS)
    if action != b"INFO":
        raise unknown_subcommand(request, "COUNT, INFO and LIST")
    found = (COMMANDS.get(name.upper()) for name in request[2:] or COMMANDS)
    return array(session.protocol.null if each is None else _description(each) for each in found)


def _description(command: Command) -> bytes:
    name, flags = bulk(command.name.lower().encode()), array(FLAGS.get(command.kind, []))
    return array(
        [name, integer(command.arity), flags, *map(integer, _key_positions(command)), *[array([])] * EMPTY_PARTS]
    )


def _key_positions(command: Command) -> tuple[int, int, int]:
    """Return the position of the first key, that of the last or -1, and the step between them."""
    parts = [keys for keys in (command.reads, command.writes) if isinstance(keys, slice) and keys.start]
    if not parts:
        return SHARD_CHANNELS.get(command.name, (0, 0, 0))
    last = -1 if any(part.stop is None for part in parts) else max(part.stop for part in parts) - 1
    return min(part.start for part in parts), last, parts[0].step or 1


GROUPS = (STRINGS, COUNTERS, HASHES, SETS, SORTED_SETS, EXPIRY, KEYS, TRANSACTIONS, SCRIPTS, CHANNELS, CONNECTION)
COMMANDS = {each.name.encode(): each for group in GROUPS for each in group.commands}
