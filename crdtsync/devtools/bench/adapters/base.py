"""What every system tells about itself, and the few things that drivers ask of one."""

from __future__ import annotations

import importlib.util
import os
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from importlib import metadata
from pathlib import Path
from typing import Any, Protocol


class Adapter:
    """One system, opened on a directory.  Which of the capabilities below it has, its class says."""

    title = ""
    semantics = ""  # what a write means to others
    durability = ""  # what survives what
    keeps = "memory"  # memory | process | disk: what a write survives when its call has returned
    survives_kill = False  # whether what has returned must be there after kill -9
    package = ""  # what must be installed
    at_once = 1  # keys that a call takes, for those who write many
    aside = 0.0  # s so far on what an application has at hand, such as sorted bytes: no time of the system's

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.holder = os.getpid()  # the process in whose memory the data is

    @classmethod
    def missing(cls) -> str:
        """Why it cannot be measured here; "" when it can."""
        if cls.package and importlib.util.find_spec(cls.package) is None:
            return f"the package {cls.package} is not installed"
        return ""

    @classmethod
    def version(cls) -> str:
        """The version that is measured."""
        return metadata.version(cls.package)

    def meanwhile(self) -> dict[str, int]:
        """See `Sustaining`."""
        return {}

    def clock(self) -> float:
        """Seconds that count for the system: what is spent `aside` does not."""
        return time.perf_counter() - self.aside

    def settle(self) -> None:
        """Wait until nothing of what was written is still to be put where it stays."""

    def close(self) -> None:
        """Let go of everything, processes among it."""


class Counting(Protocol):
    """Counts."""

    def count_up(self, rounds: int) -> int:
        """So many rounds of increments in the tightest loop that the interface allows; how many there were."""

    def total(self) -> int:
        """What the counters add up to."""

    def close(self) -> None: ...


class Bulk(Protocol):
    """Counts and reads many counters in one call."""

    def column(self, keys: list[str]) -> object:
        """Keys of one call, as it takes them."""

    def count_column(self, column: object) -> None:
        """A step of each counter."""

    def sum_column(self, column: object) -> int:
        """The sum of what their values are."""

    def sum_scanned(self) -> int:
        """The sum of the values of all counters, read in order."""

    def close(self) -> None: ...


class Filling(Protocol):
    """Holds many objects."""

    def clock(self) -> float: ...

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Write every key, in this order."""

    def make_durable(self) -> bool:
        """Wait until the disk has everything; False for what has no disk."""

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """What is under these keys."""

    def close(self) -> None: ...


class Sustaining(Filling, Protocol):
    """Goes on writing, and tells what it does besides."""

    at_once: int  # keys of a `put_all`; 1: `put_record` is called for each

    def settle(self) -> None: ...

    def put_record(self, key: str, value: str) -> None:
        """Write one key."""

    def meanwhile(self) -> dict[str, int]:
        """`checkpoints` and `journal_bytes` written so far; nothing where there is no such thing."""


class Elements(Protocol):
    """One set."""

    def add(self, element: str, /) -> object: ...

    def update(self, elements: Sequence[str], /) -> object: ...

    def __len__(self) -> int: ...


class Sets(Protocol):
    """Holds sets."""

    def set_of(self, key: str) -> Elements:
        """The set under a key."""

    def make_durable(self) -> bool: ...

    def close(self) -> None: ...


class Joined(Protocol):
    """Stays while replicas come and go."""

    def fill(self, rows: int, kind: str, seed: int) -> None:
        """Write the first so many keys, with random values of one kind of `peering.VALUES`."""

    def sent(self) -> int:
        """Bytes that it has sent to replicas so far."""

    def replica(self, name: str) -> AbstractContextManager[Any]:
        """A replica that runs within; one that has had the name before begins with what it held then."""

    def wait_for(self, replica: Any) -> None:
        """Return once a replica has all that was written."""

    def equal(self, replica: Any) -> bool:
        """Whether it holds the same."""

    def close(self) -> None: ...


class Driven(Protocol):
    """Comes with a load generator of its own, which is faster than clients in Python."""

    def drive(self, clients: int, batch: int, seconds: float) -> tuple[int, float]:
        """(writes, s) of so many clients that each have a batch of acknowledged writes on the way."""

    def committed(self) -> int:
        """How many writes it holds."""

    def close(self) -> None: ...


class Committing(Protocol):
    """Acknowledges writes when the disk has them."""

    def committer(self, thread: int) -> Callable[[int], None]:
        """For one thread: a call that makes so many writes, and returns when the disk has them."""

    def committed(self) -> int:
        """How many writes it holds."""

    def close(self) -> None: ...
