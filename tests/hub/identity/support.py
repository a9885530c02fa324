"""Systems in memory that have an identity, and what the tests ask of a running hub."""

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.spec import Table
from crdtsync.hub.store import state
from tests.hub import fakes
from tests.hub.helpers import rows, until


class Settings(Table, kw_only=True):
    address: str = ""


class Server(fakes.Log):
    """`address` names its `Memory`.  The attribute `alias` of that leads to another, as DNS does."""

    Settings = Settings
    scans_cheaply = True

    @property
    def name(self):
        address = self.settings.address or self.system.name
        return getattr(fakes.SYSTEMS["now"][address], "alias", address)

    @property
    def memory(self):
        memory = fakes.SYSTEMS["now"][self.name]
        if memory.down:
            raise Unavailable(f"{self.name} is down")
        return memory

    def identity(self):
        memory, address = self.memory, self.settings.address or self.system.name
        marks = list(vars(memory).get("marks", {}).values())
        return Identity({"server": self.name}, address, marks, not memory.records, instance=self.name)

    def leave_mark(self, mark):
        vars(self.memory).setdefault("marks", {})[mark.hub, mark.system] = mark
        return True


class Unmarked(Server):
    def leave_mark(self, mark):
        return False


def server(name, address="", kind="Server", extra=""):
    return f'\n[systems.{name}]\ntype = "{__name__}:{kind}"\naddress = "{address}"\n{extra}\n'


def conflicts(running):
    return rows(running, state.OPEN_CONFLICTS)


def questions(running, count=1):
    """The open conflicts, once there are so many."""
    until(lambda: len(conflicts(running)) == count)
    return conflicts(running)


def confirm(running, conflict):
    (side,) = conflict["sides"]
    actions.resolve(running.pipeline.state, conflict["id"], by="me", reason="It has moved.", side=side["system"])


def until_healthy(running):
    try:
        until(lambda: status(running.pipeline.state)["state"] == "healthy")
    except AssertionError:
        found = status(running.pipeline.state)
        assert found["problems"] + found["warnings"] == []
    assert conflicts(running) == []


def all_conflicts(running):
    """The kinds of those that were ever opened."""
    return sorted(row["kind"] for row in conflicts(running) + rows(running, state.CLOSED_CONFLICTS))
