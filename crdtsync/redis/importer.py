"""Copies a running Redis into a node, as a Redis client of both. It only reads the source.

Each key replaces the node's key of that name, and a counter is copied as its text, so a second run doubles nothing.
A key that the node cannot hold is deleted there, or the value from an earlier run would pass for the present one.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import redis

from crdtsync.config import KIB
from crdtsync.errors import Misuse, Unreachable
from crdtsync.redis.limits import ARGUMENT_OVERHEAD, DATABASES

Command = Sequence[bytes | str | int]
PAGE_KEYS, PAGE_MEMBERS = 100, 500
COMMAND_BYTES = 256 * KIB  # of the members in one write
EXAMPLES_MAX, REASONS_MAX = 5, 100
GONE, NO_DEADLINE = -2, -1  # as replies to PTTL
# For each type: the command that reads it, the one that writes it, and the items that a member takes in both.
COLLECTIONS = {b"hash": ("HSCAN", "HSET", 2), b"set": ("SSCAN", "SADD", 1), b"zset": ("ZSCAN", "ZADD", 2)}
FIELD_DEADLINE_COUNTS = ("subexpiry", "keys_with_volatile_items")  # in the INFO of Redis, and of Valkey
EXPIRY_MS_MAX = 6000 * 365 * 86_400_000  # a node refuses a deadline that is much further ahead
REPEAT = "The keys that were copied stay. The import can be repeated."


class Endpoint:
    """It is one connection with raw replies. `title` names it in errors, and has no password."""

    def __init__(self, title: str, url: str, **options: Any) -> None:
        self.title = title
        self._connection: Any = redis.ConnectionPool.from_url(url, protocol=2, **options).make_connection()

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Return the replies, in which an error is a ResponseError. Raises Unreachable."""
        try:
            self._connection.send_packed_command(self._connection.pack_commands(commands))
            return [self._reply() for _ in commands]
        except (redis.RedisError, OSError) as error:
            hint = "Check that it runs, and its address and credentials."
            raise Unreachable(f"{self.title} cannot be used: {error}", hint=hint, changed=REPEAT) from None

    def _reply(self) -> Any:
        try:
            return self._connection.read_response()
        except redis.ResponseError as error:
            return error

    def __call__(self, *command: bytes | str | int) -> Any:
        """Return one reply. Raises Misuse for an error, and Unreachable."""
        (reply,) = self.pipeline([command])
        if isinstance(reply, Exception):
            raise Misuse(f"{self.title} refused {command[0]!s}: {reply}", hint="", changed=REPEAT)
        return reply

    def info(self, section: str) -> dict[str, str]:
        return dict(re.findall(r"^(\w+):(.*)\r$", self("INFO", section).decode(errors="replace"), re.MULTILINE))

    def close(self) -> None:
        self._connection.disconnect()


@dataclass
class Omission:
    """It counts the keys that were left out for one reason."""

    is_failure: bool
    count: int = 0
    examples: list[str] = field(default_factory=list)


class _Key(NamedTuple):
    name: bytes
    kind: bytes
    content: Any  # a string's value, or the first reply of a collection's scan
    expires: float | None  # by time.monotonic(), since the clocks of the two servers may differ


class Importer:
    """`sizes` has the number of keys in each database that it will copy. Raises Misuse and Unreachable."""

    def __init__(self, source: Endpoint, target: Endpoint, database: int | None, is_dry_run: bool) -> None:
        self._source, self._target, self._is_dry_run = source, target, is_dry_run
        _check_servers(source, target)
        facts = {
            int(name[2:]): dict(re.findall(r"(\w+)=(\d+)", line)) for name, line in source.info("keyspace").items()
        }
        self.sizes = {number: int(each["keys"]) for number, each in facts.items() if database in (None, number)}
        self.has_field_deadlines = any(
            int(facts[number].get(count, 0)) for number in self.sizes for count in FIELD_DEADLINE_COUNTS
        )
        self.left_out: dict[str, Omission] = {}  # by reason
        self._value_max = int(target("CONFIG", "GET", "proto-max-bulk-len")[1])
        self._database = self._copied = 0
        self._hub_prefixes: tuple[bytes, ...] = ()
        self._outdated: list[bytes] = []  # the keys of the present page that were left out, and must go from the node

    def run(self, progress: Callable[[int, int], None]) -> None:
        """Copy the keys. `progress` gets the numbers of those that were copied, and of those that were read."""
        seen = 0
        for number in self.sizes:
            self._select(number)
            for names in self._pages(["SCAN"], self._source("SCAN", 0, "COUNT", PAGE_KEYS), PAGE_KEYS):
                self._write(list(self._read(names)))
                self._delete_outdated()
                seen += len(names)
                progress(self._copied, seen)

    def _select(self, number: int) -> None:
        self._database = number
        self._source("SELECT", number)
        if number < DATABASES:
            self._target("SELECT", number)
            self._hub_prefixes = tuple(self._target("CONFIG", "GET", "hub-prefixes")[1].splitlines())

    def _pages(self, scan: Command, first: list[Any], size: int) -> Iterator[list[bytes]]:
        cursor, items = first
        yield items
        while cursor != b"0":
            cursor, items = self._source(*scan, cursor, "COUNT", size)
            yield items

    # -- reading

    def _read(self, names: list[bytes]) -> Iterator[_Key]:
        kinds = zip(names, self._source.pipeline([("TYPE", name) for name in names]), strict=True)
        wanted = [(name, kind) for name, kind in kinds if self._is_wanted(name, kind)]
        commands: list[Command] = []
        for name, kind in wanted:
            if kind in COLLECTIONS:
                commands.append((COLLECTIONS[kind][0], name, 0, "COUNT", PAGE_MEMBERS))
            else:
                commands.append(("GETRANGE", name, 0, self._value_max))
            commands.append(("PTTL", name))
        # In a transaction, a value and its deadline belong to the same write.
        replies, now = self._source.pipeline([["MULTI"], *commands, ["EXEC"]]), time.monotonic()
        if errors := [reply for reply in replies if isinstance(reply, Exception)]:
            raise Misuse(f"{self._source.title} refused a read: {errors[0]}", hint="", changed=REPEAT)
        for (name, kind), content, left in zip(wanted, replies[-1][::2], replies[-1][1::2], strict=True):
            if isinstance(content, Exception):
                self._leave_out(name, f"Redis answered: {content}", is_failure=True)
            elif kind == b"string" and len(content) > self._value_max:
                self._leave_absent(name, f"a value may have {self._value_max:,} bytes")
            elif kind == b"string" and content[:4] == b"HYLL" and content[5:8] == bytes(3):
                self._leave_absent(name, "a node has no type HyperLogLog")
            elif left != GONE:
                yield _Key(name, kind, content, None if left == NO_DEADLINE else now + min(left, EXPIRY_MS_MAX) / 1000)

    def _is_wanted(self, name: bytes, kind: bytes | Exception) -> bool:
        if isinstance(kind, Exception):
            self._leave_out(name, f"Redis answered: {kind}", is_failure=True)
        elif self._database >= DATABASES:
            self._leave_out(name, f"a node has {DATABASES} databases")
        elif name.startswith(self._hub_prefixes):
            self._leave_out(name, "the hub would take it for a record, and write it to its systems")
        elif kind == b"string" or kind in COLLECTIONS:
            return True
        elif kind != b"none":
            self._leave_absent(name, f"a node has no type {kind.decode()}")
        return False

    # -- writing

    def _write(self, keys: list[_Key]) -> None:
        """Replace each small key in a transaction, all in one pipeline, and each large one in parts."""
        if self._is_dry_run:
            self._copied += len(keys)
            return
        small: list[tuple[_Key, list[Command]]] = []
        for key in keys:
            if key.kind == b"string":
                small.append((key, [("SET", key.name, key.content)]))
            elif key.content[0] == b"0" and len(additions := list(_additions(key, key.content[1]))) == 1:
                small.append((key, [("DEL", key.name), *additions]))
            else:
                self._write_in_parts(key)
        transactions = [_transaction(key, commands) for key, commands in small]
        replies = iter(self._target.pipeline([command for each in transactions for command in each]))
        for (key, _), transaction in zip(small, transactions, strict=True):
            self._copied += self._has_succeeded(key, [next(replies) for _ in transaction])

    def _write_in_parts(self, key: _Key) -> None:
        if not self._has_succeeded(key, self._target.pipeline([("DEL", key.name)])):
            return
        for items in self._pages([COLLECTIONS[key.kind][0], key.name], key.content, PAGE_MEMBERS):
            for addition in _additions(key, items):
                if not self._has_succeeded(key, self._target.pipeline(_transaction(key, [addition]))):
                    return
        self._copied += 1

    def _has_succeeded(self, key: _Key, replies: list[Any]) -> bool:
        results = replies[-1] if isinstance(replies[-1], list) else replies
        if (error := next((each for each in results if isinstance(each, Exception)), None)) is not None:
            self._leave_absent(key.name, f"the node answered: {error}", is_failure=True)
        return error is None

    def _delete_outdated(self) -> None:
        names, self._outdated = self._outdated, []
        if self._is_dry_run or not names:
            return
        # Deleting an absent key would still write a row. A name that the node refuses cannot be there either.
        found = self._target.pipeline([("EXISTS", name) for name in names])
        for name in (name for name, count in zip(names, found, strict=True) if count == 1):
            self._target("DEL", name)

    def _leave_absent(self, name: bytes, reason: str, is_failure: bool = False) -> None:
        """Leave out a key of Redis that would have replaced the node's key of that name."""
        self._leave_out(name, reason, is_failure)
        self._outdated.append(name)

    def _leave_out(self, name: bytes, reason: str, is_failure: bool = False) -> None:
        if is_failure and reason not in self.left_out and len(self.left_out) >= REASONS_MAX:
            reason = "there were further errors"
        omission = self.left_out.setdefault(reason, Omission(is_failure))
        omission.count += 1
        if len(omission.examples) < EXAMPLES_MAX:
            omission.examples.append(f"{name[:100].decode(errors='backslashreplace')!r} in database {self._database}")


def _check_servers(source: Endpoint, target: Endpoint) -> None:
    server = source.info("server")
    if "crdtsync_version" in server:  # a key would be deleted while it is being read
        raise Misuse(f"{source.title} is a node of crdtsync.", hint="Use `crdtsync export`, or a backup.")
    if server.get("redis_mode", server.get("server_mode")) == "cluster":
        raise Misuse(f"{source.title} is a part of a Redis Cluster.", hint="Copy its keys to a single Redis first.")
    if "crdtsync_version" not in target.info("server"):
        raise Misuse(f"{target.title} is another server.", hint="Run the import on the node's machine.")


def _additions(key: _Key, items: list[bytes]) -> Iterator[Command]:
    """Yield the commands that add the members from one page of a scan."""
    _, name, width = COLLECTIONS[key.kind]
    items = items[::-1] if key.kind == b"zset" else items  # ZADD takes a score before its member
    start = size = 0
    for end in range(width, len(items) + 1, width):
        size += sum(map(len, items[end - width : end])) + len(key.name) + ARGUMENT_OVERHEAD
        if size > COMMAND_BYTES or end == len(items):
            yield (name, key.name, *items[start:end])
            start, size = end, 0


def _transaction(key: _Key, commands: list[Command]) -> list[Command]:
    """Add the deadline to a key's writes, so that an interrupted import leaves no key without it."""
    if key.expires is not None:
        commands = [*commands, ("PEXPIRE", key.name, round((key.expires - time.monotonic()) * 1000))]
    return [["MULTI"], *commands, ["EXEC"]]
