"""What the hub needs of etcd or Kubernetes."""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from crdtsync.hub.connector import Unavailable


class Session(Struct, frozen=True):
    """A hub that is in touch with the coordinator.  Hubs that cannot reach each other still see this."""

    node: str
    id: str  # new with each start of the hub
    reach: int = 1  # how many hubs it hears, with itself
    is_cut_off: bool = False  # it leaves the roles to hubs that hear more


class Lease(Struct, frozen=True):
    """The record of a role.  It is held while the session that it names is alive."""

    node: str = ""  # that holds it, or held it last
    session: str = ""  # empty once it is released
    token: int = 0
    released: float = 0  # when, by that node's clock


class View(Struct, frozen=True):
    """The coordinator's state at one moment."""

    sessions: dict[str, Session] = {}  # those that are alive, by node
    leases: dict[str, Lease] = {}  # by role

    def holder(self, role: str) -> Session | None:
        lease = self.leases.get(role, Lease())
        session = self.sessions.get(lease.node)
        return session if session is not None and session.id == lease.session else None


class NameInUse(Unavailable):
    """Another session is alive under this node's name."""

    def __init__(self, node: str) -> None:
        super().__init__(
            f"Another process has a session as {node}. After a crash, that ends within `failover_after`. If it "
            "belongs to another cluster, give each hub its own `name` in [hub.leases]."
        )


class Coordinator(Protocol):
    """For one thread.  Each call has a timeout, and raises Unavailable with advice."""

    def renew(self, session: Session) -> None:
        """Open the session or extend it, by at least `failover_after` from the call.  Raises NameInUse."""

    def look(self) -> View:
        """The present state, never that of a cache."""

    def replace(self, role: str, lease: Lease) -> bool:
        """Write a role's record, unless it has changed since the last `look`.  Returns whether it was written."""

    def check(self) -> None:
        """Test the connection and all permissions.  It changes nothing."""

    def close(self) -> None:
        """End the session, if there is one and the coordinator answers.  It raises nothing."""
