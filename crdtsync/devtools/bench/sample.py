"""The task of one sample, and the interface of a driver."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Protocol

import msgspec

from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.workload import Params
from crdtsync.errors import ConfigError


class RunningCluster(msgspec.Struct, frozen=True):
    """Nodes that are measured instead of new ones. `settings` may hold a token, so this is never part of a result."""

    addresses: list[str]
    bucket: str
    settings: dict[str, Any]  # keyword arguments of `connect`


class Task(msgspec.Struct, frozen=True):
    """The input of a sample's process, passed as JSON on standard input."""

    driver: str
    system: str
    params: Params
    directory: str
    seed: int
    expected: dict[str, Any] | None = None  # if set, verify a killed process's data instead of measuring
    running: RunningCluster | None = None

    @property
    def place(self) -> Path:
        """The directory that the sample may write to."""
        return Path(self.directory)


class Driver(Protocol):
    """A module in `drivers`. It defines a measurement independently of the system."""

    Params: type[msgspec.Struct]
    UNITS: dict[str, Unit]

    def measure(self, task: Task, params: Any) -> Sample:
        """Take one sample. If its `expected` is set, the process is then killed with SIGKILL, without cleanup."""

    def verify(self, task: Task, params: Any) -> list[Check]:
        """Check the directory against `task.expected`, in a fresh process after the kill."""


def params_of(driver: Driver, params: Params) -> Any:
    """Convert and validate a driver's parameters. Raises ConfigError."""
    try:
        return msgspec.convert(params, driver.Params)
    except msgspec.ValidationError as error:
        raise ConfigError(f"Invalid parameters for the driver: {error}.") from error
