"""Systems that keep a table on a second PostgreSQL server equal to the first: the hub, and PostgreSQL's replication."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Protocol

import crdtsync
from crdtsync.devtools.bench.adapters import postgres_server
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import ENTITY, STATUS_SECONDS, WAIT_SECONDS, HubProcess, hub_missing
from crdtsync.devtools.bench.adapters.orders import COLUMNS, TABLE, Orders
from crdtsync.devtools.bench.adapters.postgres_server import Postgres
from crdtsync.devtools.bench.adapters.servers import wait_until
from crdtsync.devtools.bench.results import Check


class Written(Protocol):
    """The table to which a backlog is written."""

    def insert(self, ids: range, at_once: int) -> None: ...

    def update(self, ids: range, at_once: int) -> None: ...

    def versions(self) -> object: ...


class TableCopy(Adapter):
    """Two servers, each with an empty table of orders. A subclass copies the changes of `source` to `target`."""

    keeps = "disk"
    reader_pid: int  # of the process that receives the source's changes; `start` sets it

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        with ExitStack() as resources:
            self.source = Orders(resources.enter_context(closing(Postgres(directory / "source"))))
            self.target = Orders(resources.enter_context(closing(Postgres(directory / "target"))))
            self._resources = resources.pop_all()
        self.written: Written = self.source

    @classmethod
    def missing(cls) -> str:
        return postgres_server.missing()

    def start(self) -> None:
        """Start copying, and wait until changes are streamed."""
        raise NotImplementedError

    def wait_for(self, done: Callable[[], object]) -> None:
        """Wait until `done` is true. Raises EnvironmentFault if the system ends or the wait times out."""
        raise NotImplementedError

    def arrival(self, ids: range, status: str) -> float:
        """Wait until the target has these rows with the status, and return the `time.perf_counter()` of that."""
        return self.target.arrival(ids, status, self.wait_for)

    def is_equal(self) -> bool:
        """Return whether the target has what the source has."""
        return self.source.contents() == self.target.contents()

    def checks(self) -> list[Check]:
        """Return the system's own checks of a run."""
        return []

    def close(self) -> None:
        self._resources.close()


class LogicalReplication(TableCopy):
    """A publication and a subscription."""

    title = "PostgreSQL logical replication"
    semantics = "one way; rows are applied as they are, with no mapping or merging"
    durability = "flushed by the target before the source gets the confirmation"

    @classmethod
    def version(cls) -> str:
        server = (postgres_server.binaries() or Path()) / "postgres"
        return subprocess.run([server, "--version"], capture_output=True, text=True).stdout.split()[2]

    def start(self) -> None:
        self.source.server.query(f"CREATE PUBLICATION bench FOR TABLE {TABLE}")
        # The binary format is faster than the default. There are no rows to copy yet.
        self.target.server.query(
            "CREATE SUBSCRIPTION bench CONNECTION %s PUBLICATION bench "
            "WITH (binary = true, synchronous_commit = off, copy_data = false)",
            self.source.server.dsn,
        )
        self.wait_for(self.source.server.streaming)
        ((self.reader_pid,),) = self.target.server.query("SELECT pid FROM pg_stat_subscription")

    def wait_for(self, done: Callable[[], object]) -> None:
        wait_until(done, "PostgreSQL has ended, or makes no progress.", self.target.server.process, WAIT_SECONDS)


class HubOneWay(TableCopy):
    """A hub with a flow in from the source and a flow out to the target."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, one way"
    semantics = "mapped, merged per field, stored with its sync state, and written to the target"
    durability = "synced before the source gets the confirmation"
    directions = ("in", "out")  # of the source's flow and of the target's
    flow_settings = ""
    workers = 1  # each with one partition

    @classmethod
    def missing(cls) -> str:
        return hub_missing() or super().missing()

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def hub_file(self) -> str:
        """Return the hub file. Apart from `flow_settings` and the partitions, it has the defaults."""
        fields = ", ".join(f'{name} = "lww"' for name in COLUMNS)
        text = f"entities.{ENTITY}.fields = {{ {fields} }}\n"
        text += f"entities.{ENTITY}.partitions = {self.workers}\n"
        for name, direction in zip(("source", "target"), self.directions, strict=True):
            text += f"""
                [systems.{name}]
                {self.settings(name)}
                [[flows]]
                name = "{name}"
                system = "{name}"
                entity = "{ENTITY}"
                direction = "{direction}"
                resource = "{TABLE}"
                {self.flow_settings}
            """
        return text

    def settings(self, name: str) -> str:
        """Return the keys of the system "source" or "target"."""
        table = self.source if name == "source" else self.target
        return f'type = "postgres"\ndsn = "{table.server.dsn}"'

    def launch(self) -> None:
        """Start the hub's process, without waiting for its backfill."""
        self.hub = self._resources.enter_context(closing(HubProcess(self.directory, self.hub_file(), self.workers)))
        self.reader_pid = self.hub.process.pid

    def start(self) -> None:
        self.launch()
        self.hub.wait_until_idle()
        self.wait_for(self.source.server.streaming)

    def wait_for(self, done: Callable[[], object]) -> None:
        self.hub.wait_for(done)

    def settle(self) -> None:
        """Wait until the hub has read all that both servers have logged, and has delivered what follows from it."""
        self.hub.wait_until_idle()
        ends = {table.server: table.server.log_position() for table in (self.source, self.target)}
        self.wait_for(lambda: all(server.confirmed(end) for server, end in ends.items()))
        self.hub.wait_until_idle()


class HubVerifying(HubOneWay):
    """The same, with one verification after another at the ordinary pace, as on a table that is large."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, one way, verifying all the time"
    flow_settings = 'verify_every = "1ms"'

    def start(self) -> None:
        """Also wait until both flows have had a pass, so that the next ones are running."""
        super().start()
        self.wait_for(self._is_verified)

    def _is_verified(self) -> bool:
        time.sleep(STATUS_SECONDS)
        return all(flow["verification"]["last"] for flow in self.hub.status()["flows"])

    def checks(self) -> list[Check]:
        self.hub.verify()
        found = [flow["verification"] for flow in self.hub.status()["flows"]]
        is_right = all(each["state"] == "verified" and not each["repaired"] for each in found)
        return [Check("verification has taken no change in flight for drift", is_right, str(found))]


class HubTwoWay(HubOneWay):
    """The same with both flows two-way, so the hub also reads the echoes of its writes to the target."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, both flows two-way"
    semantics = "mapped, merged per field, stored with the sync state of both servers, and written to the target"
    directions = ("both", "both")


class HubTwoWorkers(HubTwoWay):
    """The same in two processes."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, both flows two-way, two workers"
    workers = 2

    def start(self) -> None:
        """Also wait until the second partition has moved to its worker."""
        super().start()
        self.wait_for(self._is_spread)
        self.hub.wait_until_idle()

    def _is_spread(self) -> bool:
        time.sleep(STATUS_SECONDS)
        return len({row["node"] for row in self.hub.status()["partitions"]} - {""}) == self.workers


class HubTwoWorkersApart(HubTwoWorkers):
    """The same without whole transactions."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, both flows two-way, two workers that write by themselves"
    semantics = "as with one worker, but each partition commits its part of a transaction by itself"
    flow_settings = "atomic = false"
