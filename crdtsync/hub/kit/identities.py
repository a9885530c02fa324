"""What a system says about who it is, in terms that all systems share.  `crdtsync.hub.rules.identity` judges it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Mark:
    """What a hub leaves in a system, so that it recognises the system and notices its own restore."""

    hub: str  # a random id, which is stored with the hub's state
    system: str  # the system's name in the hub file
    counter: int  # it only grows, and the hub stores it before it leaves it


@dataclass(frozen=True, slots=True)
class Identity:
    """What `CanIdentify.identity` returns."""

    # The system's own identifiers, by names for people, such as "server" and "database".  A restart, a new password and
    # ordinary writes change none.  A clone may have the same.
    ids: Mapping[str, str]
    address: str  # at which it was reached, without a user or a password
    marks: Sequence[Mark] = ()  # of all hubs, under any name
    is_empty: bool = False  # it has none of the flows' records, so that a write can destroy nothing
    # The rest is for databases, which have clones and standbys.
    are_ids_unique: bool = True  # False if an unrelated system may well have the same, as with MariaDB's `server_id`
    renewable_ids: Sequence[str] = ()  # the names of those that a restore within the same server changes
    instance: str = ""  # the same at all addresses of one running server or file.  A clone has another
    history: str = ""  # names its line of history, which a promotion ends
    predecessors: Sequence[str] = ()  # each `history` that it has followed as a standby
    promoted: float | None = None  # when its `history` began, or later, by this machine's clock
    ids_in_position: Mapping[str, str] = field(default_factory=dict)  # those that `Connector.stream_position` names
    is_past_position: bool = False  # the hub has confirmed more of its log than `Connector.stream_position` has
