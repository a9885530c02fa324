"""The commands with which clients connect, and those that describe the server."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Generator
from contextlib import suppress
from typing import Any

from crdtsync.access import READ, WRITE
from crdtsync.errors import CrdtsyncError
from crdtsync.redis import hub_records
from crdtsync.redis.census import STEPS_MAX
from crdtsync.redis.commands.arguments import syntax_error, to_integer, wrong_arity
from crdtsync.redis.commands.spec import Group, InMulti, Step, Steps
from crdtsync.redis.keyspace import Keyspace, read
from crdtsync.redis.limits import CONNECTIONS_MAX, DATABASES
from crdtsync.redis.parser import Request
from crdtsync.redis.patterns import compile_pattern
from crdtsync.redis.replies import OK, RESP2, RESP3, ErrorReply, array, bulk, integer, shown
from crdtsync.redis.session import Session
from crdtsync.version import __version__

CONNECTION = Group("Connection")
REDIS_VERSION = "7.0.0"  # reported to clients, which choose their commands by it
LABEL = re.compile(rb"[!-~]{0,256}")  # the name of a client, or of its library
CLIENT_LENGTHS = {b"ID": 2, b"GETNAME": 2, b"INFO": 2, b"SETNAME": 3, b"SETINFO": 4}


def unknown_subcommand(request: Request, offered: str) -> ErrorReply:
    return ErrorReply(f"unknown subcommand '{shown(request[1])}'. crdtsync has {shown(request[0]).upper()} {offered}.")


@CONNECTION.session("PING", -1)
def ping(session: Session, request: Request) -> bytes:
    if len(request) > 2:
        raise wrong_arity(request[0])
    if session.only_listens:
        return array([bulk(b"pong"), bulk(b"".join(request[1:]))])
    return bulk(request[1]) if len(request) == 2 else b"+PONG\r\n"


@CONNECTION.session("ECHO", 2)
def echo(session: Session, request: Request) -> bytes:
    return bulk(request[1])


@CONNECTION.session("SELECT", 2, in_multi=InMulti.REFUSED)
def select(session: Session, request: Request) -> bytes:
    if abs(number := to_integer(request[1])) >= 2**31 and number != -(2**31):
        raise ErrorReply(f"value is out of range, value must between {-(2**31)} and {2**31 - 1}")
    if number not in range(DATABASES):
        raise ErrorReply("DB index is out of range")
    session.database = session.shared.databases[number]
    return OK


@CONNECTION.session(
    "AUTH", -2, in_multi=InMulti.REFUSED, needs_user=False,
    difference=(
        "The password is an access token. While access control is off, any password is accepted."
    ),
)  # fmt: skip
def auth(session: Session, request: Request) -> bytes:
    if len(request) > 3:
        raise syntax_error()
    _log_in(session, request[1] if len(request) == 3 else b"", request[-1])
    return OK


def _log_in(session: Session, user: bytes, token: bytes) -> None:
    if not session.shared.access.log_in(session, user, token):
        raise ErrorReply("invalid username-password pair or user is disabled.", "WRONGPASS")


@CONNECTION.session("HELLO", -1, in_multi=InMulti.REFUSED, needs_user=False)
def hello(session: Session, request: Request) -> bytes:
    protocol, name, at = session.protocol, session.name, 2
    if len(request) > 1:
        version = to_integer(request[1], "Protocol version is not an integer or out of range")
        if version not in (2, 3):
            raise ErrorReply("unsupported protocol version", "NOPROTO")
        protocol = RESP3 if version == 3 else RESP2
    while at < len(request):
        if request[at].upper() == b"AUTH" and at + 2 < len(request):
            _log_in(session, request[at + 1], request[at + 2])
            at += 3
        elif request[at].upper() == b"SETNAME" and at + 1 < len(request):
            name, at = _label(request[at + 1]), at + 2
        else:
            raise ErrorReply(f"Syntax error in HELLO option '{shown(request[at])}'")
    session.shared.access.check_user(session)
    session.protocol, session.name = protocol, name
    return protocol.map([
        (b"server", bulk(b"redis")), (b"version", bulk(REDIS_VERSION.encode())), (b"proto", integer(protocol.version)),
        (b"id", integer(session.id)), (b"mode", bulk(b"standalone")), (b"role", bulk(b"master")),
        (b"modules", array([])),
    ])  # fmt: skip


def _label(text: bytes) -> bytes:
    if not LABEL.fullmatch(text):
        raise ErrorReply("Client names cannot contain spaces, newlines or special characters.")
    return text


@CONNECTION.session("QUIT", -1, in_multi=InMulti.RUNS, needs_user=False)
def quit_(session: Session, request: Request) -> bytes:
    session.is_ending = True
    return OK


@CONNECTION.session("RESET", 1, in_multi=InMulti.RUNS, needs_user=False)
def reset(session: Session, request: Request) -> bytes:
    session.reset()
    return b"+RESET\r\n"


@CONNECTION.session("CLIENT", -2, difference="Only `ID`, `INFO`, `GETNAME`, `SETNAME` and `SETINFO` are supported.")
def client(session: Session, request: Request) -> bytes:
    action = request[1].upper()
    if action not in CLIENT_LENGTHS:
        raise unknown_subcommand(request, "ID, INFO, GETNAME, SETNAME and SETINFO")
    if len(request) != CLIENT_LENGTHS[action]:
        raise wrong_arity(b"client|" + action)
    if action == b"ID":
        return integer(session.id)
    if action == b"GETNAME":
        return session.protocol.optional(session.name or None)
    if action == b"INFO":
        return session.protocol.text(_client_info(session))
    if action == b"SETNAME":
        session.name = _label(request[2])
    elif request[2].lower() in (b"lib-name", b"lib-ver"):
        session.client_library[request[2].lower()] = _label(request[3])
    else:
        raise ErrorReply(f"Unrecognized option '{shown(request[2])}'")
    return OK


def _client_info(session: Session) -> str:
    facts = {"id": session.id, "addr": session.address, "name": session.name.decode(), "db": session.database.number}
    facts |= {"resp": session.protocol.version} | {
        name.decode(): text.decode() for name, text in session.client_library.items()
    }
    return " ".join(f"{name}={value}" for name, value in facts.items()) + "\n"


@CONNECTION.session("TIME", 1)
def time_(session: Session, request: Request) -> bytes:
    return array(bulk(b"%d" % part) for part in divmod(time.time_ns() // 1000, 1_000_000))


@CONNECTION.session(
    "CONFIG", -2, difference="Only `GET` is supported, and it knows only a few settings that client libraries ask for."
)
def config(session: Session, request: Request) -> bytes:
    if request[1].upper() != b"GET":
        raise unknown_subcommand(request, "GET; its settings are those of `crdtsync start`")
    if len(request) < 3:
        raise wrong_arity(b"config|get")
    node = session.shared.node.config
    settings = {
        "appendonly": "yes", "appendfsync": {"each": "always", "os": "no"}.get(node.durability, "everysec"), "save": "",
        "databases": DATABASES, "maxclients": CONNECTIONS_MAX, "maxmemory": 0, "maxmemory-policy": "noeviction",
        "proto-max-bulk-len": session.database.string_max, "timeout": 0,
    }  # fmt: skip
    if b"hub-prefixes" in request[2:]:  # which an import leaves out
        writable = session.shared.access.guard.scope(session.who, session.database.name, WRITE)
        settings["hub-prefixes"] = "\n".join(filter(writable.within, read(session.database, hub_records.prefixes)))
    patterns = [compile_pattern(pattern.lower()) for pattern in request[2:]]
    wanted = (name for name in settings if any(pattern.matches(name.encode()) for pattern in patterns))
    return session.protocol.map((name.encode(), bulk(str(settings[name]).encode())) for name in wanted)


def _count_some_keys(space: Keyspace) -> bool:
    """Add a page to the database's census, and return whether its pass has ended."""
    census, started = space.database.census, time.thread_time()
    if census.is_due:
        heads, after = space.heads(census.after)
        census.add(len(heads), space.count_expiring(heads), after, time.thread_time() - started)
    return not census.after


def _key_counts(session: Session) -> Generator[Step, Any, dict[str, object]]:
    """Return INFO's lines for the databases that have keys, all of which the user may read."""
    shared, lines = session.shared, dict[str, object]()
    written = () if shared.node.local.start_gate.is_closed else shared.node.buckets()
    for database in shared.databases:
        if database.name in written and shared.access.guard.allows(session.who, READ, database.name, ""):
            with suppress(CrdtsyncError):  # clients send INFO to connect, which an unreadable bucket must not prevent
                for _ in range(STEPS_MAX):
                    if (yield Step(database, _count_some_keys)):
                        break
            if database.census.counts[0]:
                lines[f"db{database.number}"] = "keys={},expires={},avg_ttl=0".format(*database.census.counts)
    return lines


@CONNECTION.stepwise(
    "INFO",
    -1,
    difference=(
        "The reply has only a few of Redis's fields. In a large database, the key counts can be out of date. "
        "Each `INFO` reads at most 200,000 stored rows to count the keys, and the next `INFO` goes on from there."
    ),
)
def info(session: Session, request: Request) -> Steps:
    shared = session.shared
    sections: dict[str, dict[str, object]] = {
        "Server": {
            "redis_version": REDIS_VERSION, "crdtsync_version": __version__, "redis_mode": "standalone",
            "process_id": os.getpid(), "uptime_in_seconds": int(time.monotonic() - shared.started),
        },
        "Clients": {"connected_clients": len(shared.sessions)},
        "Memory": {"maxmemory": 0, "maxmemory_policy": "noeviction"},
        "Persistence": {"loading": int(shared.node.local.start_gate.is_closed)},
        "Stats": {"total_commands_processed": shared.commands_run},
        "Replication": {"role": "master"},
        "Cluster": {"cluster_enabled": 0},
        "Keyspace": {},
    }  # fmt: skip
    asked = {shown(name).lower() for name in request[1:]} or {"all"}
    is_all = not asked.isdisjoint(("all", "default", "everything"))
    if is_all or "keyspace" in asked:
        sections["Keyspace"] = yield from _key_counts(session)
    parts = (
        f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        for title, fields in sections.items()
        if is_all or title.lower() in asked
    )
    return session.protocol.text("\r\n".join(parts))
