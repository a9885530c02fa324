"""The engine's output: plain values that `driver.Driver` carries out in order."""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.replication.messages import Message


class Send(msgspec.Struct, frozen=True):
    """Send a message on a link. A closed link drops it silently; `link_down` reports the closure."""

    link: int
    message: Message


class Connect(msgspec.Struct, frozen=True):
    """Dial an address. The transport replies with `link_up` or `connect_failed`."""

    address: str


class Resolve(msgspec.Struct, frozen=True):
    """Look up a DNS name again that the transport has reported. It replies with `resolved`."""

    address: str


class Disconnect(msgspec.Struct, frozen=True):
    """Close a link after its queued messages are sent. The engine has already forgotten the link."""

    link: int
    reason: str


class Persist(msgspec.Struct, frozen=True):
    """Make the store durable before carrying out the effects that follow."""


class Notify(msgspec.Struct, frozen=True):
    """An event for the embedding program.

    `crdtsync.node.event_log` lists the events, each with the sentence that a node logs for it.
    """

    event: str
    details: dict[str, Any]


Effect = Send | Connect | Resolve | Disconnect | Persist | Notify
