"""What the server knows about a command, and how a module declares its commands.

A handler gets the request, whose first item is the command's name, and returns the encoded reply.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple, TypeVar

from crdtsync.redis.database import Database
from crdtsync.redis.parser import Request

F = TypeVar("F", bound=Callable[..., Any])
Keys = slice | Callable[[Request], list[bytes]]  # where a request has keys
NO_KEY, KEY, ALL_KEYS = slice(0, 0), slice(1, 2), slice(1, None)


class Kind(Enum):
    """How a command runs, and what its handler gets before the request."""

    READ = auto()  # a Keyspace
    WRITE = auto()  # a Transaction
    STEPS = auto()  # the Session. It returns Steps, between which other clients are served
    SESSION = auto()  # the Session


class InMulti(Enum):
    """What happens to a command after MULTI."""

    QUEUED = auto()
    RUNS = auto()
    REFUSED = auto()


class Step(NamedTuple):
    """A part of a long command, which holds the store's lock. The command is sent the result of `work`."""

    database: Database
    work: Callable[[Any], Any]  # gets a Keyspace, or if it writes a Transaction
    writes: bool = False


Steps = Generator[Step, Any, bytes]


@dataclass(slots=True, eq=False)
class Command:
    name: str
    arity: int  # as in Redis: the length of a request, or if negative its least length
    kind: Kind
    run: Callable[[Any, Request], Any]
    reads: Keys = field(default_factory=lambda: NO_KEY)  # the keys whose values the reply or another key may show
    writes: Keys = field(default_factory=lambda: NO_KEY)
    in_multi: InMulti = InMulti.QUEUED
    needs_user: bool = True  # false if it may precede authentication
    in_steps: Callable[[Any, Request], Steps] | None = None  # used if the work is too large for one batch
    timeout_of: Callable[[Request], float] | None = None  # the seconds for which it blocks if it finds nothing
    difference: str = ""  # from Redis, for the reference
    lengths: range = field(init=False)

    def __post_init__(self) -> None:
        self.lengths = range(abs(self.arity), self.arity + 1 if self.arity > 0 else sys.maxsize)

    @property
    def changes_keys(self) -> bool:
        return self.kind is Kind.WRITE or self.name == "FLUSHDB"

    @property
    def is_script(self) -> bool:
        return self.name.startswith("EVAL")

    def read(self, request: Request) -> list[bytes]:
        return request[self.reads] if isinstance(self.reads, slice) else self.reads(request)

    def written(self, request: Request) -> list[bytes]:
        return request[self.writes] if isinstance(self.writes, slice) else self.writes(request)


class Group:
    """The commands of one module. Its methods are decorators, whose `names` are separated by spaces."""

    def __init__(self, title: str) -> None:
        self.title = title
        self.commands: list[Command] = []

    def reader(self, names: str, arity: int, keys: Keys = KEY, **options: Any) -> Callable[[F], F]:
        return self._add(names, arity, Kind.READ, reads=keys, **options)

    def writer(self, names: str, arity: int, keys: Keys = KEY, **options: Any) -> Callable[[F], F]:
        return self._add(names, arity, Kind.WRITE, writes=keys, **options)

    def stepwise(self, names: str, arity: int, **options: Any) -> Callable[[F], F]:
        return self._add(names, arity, Kind.STEPS, **options)

    def session(self, names: str, arity: int, **options: Any) -> Callable[[F], F]:
        return self._add(names, arity, Kind.SESSION, **options)

    def _add(self, names: str, arity: int, kind: Kind, **options: Any) -> Callable[[F], F]:
        def decorate(handler: F) -> F:
            self.commands += [Command(name, arity, kind, handler, **options) for name in names.split()]
            return handler

        return decorate
