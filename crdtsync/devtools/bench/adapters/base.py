"""The base class of all adapters, and the protocols through which drivers use them."""

from __future__ import annotations

import importlib.util
import os
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager
from importlib import metadata
from pathlib import Path
from typing import Any, Protocol


class Adapter:
    """One system, opened in a directory. A subclass implements some of the protocols below."""

    title = ""
    semantics = ""  # its consistency model, for reports
    durability = ""  # its durability guarantee, for reports
    keeps = "memory"  # memory | process | disk: durability of a write once its call has returned
    survives_kill = False  # whether to verify acknowledged writes after kill -9
    package = ""  # the Python package that it needs
    at_once = 1  # keys per call in bulk writes
    times = 1  # a driver that measures growth gives it so many times the workload's records
    preparation_seconds = 0.0  # seconds spent preparing inputs, such as sorting keys; not charged to the system

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.data_pid = os.getpid()  # id of the process that holds the data in memory

    @classmethod
    def missing(cls) -> str:
        """Return why the system cannot be measured here, or "" if it can."""
        if cls.package and importlib.util.find_spec(cls.package) is None:
            return f"the package {cls.package} is not installed"
        return ""

    @classmethod
    def version(cls) -> str:
        """Return the version of the system."""
        return metadata.version(cls.package)

    def background_work(self) -> dict[str, int]:
        """Return the `checkpoints` and `journal_bytes` written so far, or {} if the system has neither."""
        return {}

    def clock(self) -> float:
        """Return a time in seconds that excludes `preparation_seconds`."""
        return time.perf_counter() - self.preparation_seconds

    def settle(self) -> None:
        """Wait until background work has moved all writes to their final storage."""

    def reopen(self) -> float:
        """Close an embedded store and open it again. Return the seconds that closing took, which count as writing.

        A server keeps running, so the result is 0.
        """
        return 0.0

    def close(self) -> None:
        """Release all resources, including child processes."""


class Elements(Protocol):
    """One set."""

    def add(self, element: str, /) -> object: ...

    def update(self, elements: Sequence[str], /) -> object: ...

    def __len__(self) -> int: ...


class SetSystem(Protocol):
    """A system that stores sets."""

    def set_of(self, key: str) -> Elements:
        """Return the set under a key."""

    def make_durable(self) -> bool: ...

    def close(self) -> None: ...


class ReplicatedSystem(Protocol):
    """A primary that keeps running while replicas connect and disconnect."""

    def fill(self, rows: int, kind: str, seed: int) -> None:
        """Write the first `rows` keys, with random values of one kind from `peer_process.VALUES`."""

    def fill_records(self, count: int, seed: int) -> None:
        """Write the records of `datasets.short_records`."""

    def sent(self) -> int:
        """Return the bytes sent to replicas so far."""

    def replica(self, name: str) -> AbstractContextManager[Any]:
        """Run a replica for the duration of a `with` block. A name that was used before keeps its data."""

    def wait_for(self, replica: Any) -> None:
        """Wait until a replica has all writes."""

    def equal(self, replica: Any) -> bool:
        """Return whether a replica holds the same data as the primary."""

    def close(self) -> None: ...
