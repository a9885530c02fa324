"""The I/O effects that the client's sans-IO generators yield.

`crdtsync.client.sync.driver` performs them on the calling thread, `crdtsync.client.aio.driver` on an event loop. A
driver sends each effect's result into the generator, or throws its CallFailed.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, NamedTuple, TypeVar

from crdtsync.client.core.nodes import Node


class UnaryCall(NamedTuple):
    """Send one request. The result is the response, as bytes."""

    node: Node
    method: str
    request: bytes
    timeout: float  # seconds


class StreamingCall(NamedTuple):
    """Send one request and collect its streamed responses, until the stream ends or reaches `bytes_max`.

    The result is (list of responses, whether the stream ended by itself).
    """

    node: Node
    method: str
    request: bytes
    timeout: float  # seconds
    bytes_max: int


class Sleep(NamedTuple):
    """Wait for a number of seconds."""

    seconds: float


class Diagnose(NamedTuple):
    """Probe why a node is unreachable. The result is a Diagnosis or None."""

    node: Node


T = TypeVar("T")
Step = UnaryCall | StreamingCall | Sleep | Diagnose
Steps = Generator[Step, Any, T]
