"""The hub as users run it: `crdtsync start DIR --hub FILE` in a process of its own, with default settings."""

from __future__ import annotations

import importlib.util
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync.devtools.bench.adapters import postgres_server, redis_server
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.postgres_server import TABLE, Postgres
from crdtsync.devtools.bench.adapters.servers import program, wait_until
from crdtsync.devtools.bench.datasets import FIELDS, Record
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.ports import LOOPBACK, free_port
from crdtsync.errors import EnvironmentFault
from crdtsync.support.extras import install_advice

ENTITY = "record"
WAIT_SECONDS = 3600.0  # for the hub to finish; the timeout of a workload is mostly shorter
STATUS_SECONDS = 0.1  # between requests for the hub's status, which cost the hub some CPU time
CHECKED_IN_STORE = 1000  # records, spread evenly: each one takes a round trip


def hub_missing() -> str:
    """Return why the hub cannot run here, or "" if it can."""
    absent = [name for name in ("jmespath", "msgpack", "uvicorn") if importlib.util.find_spec(name) is None]
    return f"the package {absent[0]} is not installed. {install_advice('hub')}" if absent else ""


def written_by_init(directory: Path, source: str, target: str, *options: str) -> str:
    """Return the hub file that `crdtsync hub init` writes for the URLs of two databases."""
    path = directory / "written.toml"
    output_of("hub", "init", str(path), "--from", source, "--to", target, *options)
    return path.read_text()


def output_of(*command: str) -> str:
    """Run a command of `crdtsync`, and return what it has printed. Raises EnvironmentFault if it fails."""
    done = subprocess.run([sys.executable, "-P", "-m", "crdtsync", *command], capture_output=True, text=True)
    if done.returncode:
        raise EnvironmentFault(f"`crdtsync {' '.join(command[:2])}` failed: {done.stderr}", changed="")
    return done.stdout


def _caught_up(flow: dict[str, Any]) -> bool:
    """Return whether a flow in the hub's status has nothing left to do. Only an inbound flow always has a backfill."""
    backfilled = flow["backfill"]["state"] == "done" if flow["backfill"] else flow["direction"] == "out"
    return bool(backfilled and flow["lag"] == 0)


def start_node(directory: Path, *options: str) -> subprocess.Popen[bytes]:
    """Run `crdtsync start`, without the settings of this process's environment."""
    command = [sys.executable, "-P", "-m", "crdtsync", "start", str(directory), "--metrics=", "--log-level=warning"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CRDTSYNC_")}
    return subprocess.Popen([*command, *options], env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


class HubProcess:
    """A node with a hub. `client` is connected to it."""

    def __init__(self, directory: Path, hub_file: str, workers: int = 1, site: Sequence[str] = ()) -> None:
        """`site` has the options of an office, or of a branch, whose `hub_file` is empty. One is `--admin`."""
        self.directory, options = directory / "node", []
        if hub_file:
            (directory / "hub.toml").write_text(hub_file)
            options += ["--hub", str(directory / "hub.toml"), "--workers", str(workers)]
        if site:  # a port for clients would need their certificates
            address = site[site.index("--admin") + 1]
            options += ["--serve=", *site]
        else:
            address = f"{LOOPBACK}:{free_port()}"
            options += ["--serve", address, "--listen", f"{LOOPBACK}:0", "--admin", f"{LOOPBACK}:0"]
        self.process = start_node(self.directory, *options)
        try:
            wait_until(lambda: self._connect(address), "The hub does not start.", self.process, 60)
        except BaseException:
            self.process.kill()
            self.process.wait()
            raise

    def _connect(self, address: str) -> bool:
        try:
            self.client = crdtsync.connect(address)
        except crdtsync.errors.Unreachable:
            return False
        return True

    def wait_for(self, done: Callable[[], object], seconds: float = WAIT_SECONDS) -> None:
        """Wait until `done` is true. Raises EnvironmentFault if the hub exits or the wait times out."""
        wait_until(done, "The hub has ended, or makes no progress.", self.process, seconds)

    def wait_until_idle(self) -> None:
        """Wait until every flow runs, has finished its backfill and has no backlog."""
        self.wait_for(self._idle)

    def _idle(self) -> bool:
        from crdtsync.hub.operations import NotFound

        time.sleep(STATUS_SECONDS)
        try:
            found = self.status()
        except NotFound:  # the node serves before its hub has started
            return False
        return not found["problems"] and all(map(_caught_up, found["flows"]))

    def status(self) -> dict[str, Any]:
        """Return what `crdtsync hub status` shows."""
        from crdtsync.hub.operations import description, status

        return status.status(description.find(self.client))

    def verify(self) -> list[dict[str, Any]]:
        """Do what `crdtsync hub verify` does."""
        from crdtsync.hub.operations import description, verify

        return verify.verify(description.find(self.client), wait=WAIT_SECONDS)

    def check_store(self, ids: Sequence[int], expected: Callable[[int], Record]) -> Check:
        """Compare some of the records in the store."""
        some = [*ids[:: len(ids) // CHECKED_IN_STORE + 1], ids[-1]]
        found = [self.client.get(f"{ENTITY}:{id}") for id in some]
        return same("the store has the records", found, list(map(expected, some)))

    def check_dead_letters(self) -> Check:
        """Check that no flow has set a change aside."""
        found = {flow["name"]: flow["dead_letters"] for flow in self.status()["flows"] if flow["dead_letters"]}
        return Check("there is no dead letter", not found, str(found or ""))

    def count(self) -> int:
        """Return the number of records in the store."""
        return sum(1 for _ in self.client.keys(f"{ENTITY}:"))

    def stop(self) -> None:
        """Stop the process gracefully, so that it closes its store."""
        self.client.close()
        self.process.terminate()
        self.process.wait()

    def close(self) -> None:
        """Kill the process with SIGKILL, unless it has been stopped."""
        self.process.kill()
        self.process.wait()
        self.client.close()


class PostgresToStore(Adapter):
    """A hub that reads PostgreSQL into its store. Fill `source`, then call `start`."""

    title = "crdtsync hub, PostgreSQL to the store"
    semantics = "mapped, merged per field and stored with its sync state"
    durability = "synced before PostgreSQL gets the confirmation"
    keeps = "disk"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._resources = ExitStack()
        self.source = self._resources.enter_context(closing(Postgres(directory)))

    @classmethod
    def missing(cls) -> str:
        return hub_missing() or postgres_server.missing()

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def hub_file(self) -> str:
        return f"""
            entities.{ENTITY} = {{}}
            systems.source = {{ type = "postgres", dsn = "{self.source.dsn}" }}
            [[flows]]
            name = "source"
            system = "source"
            entity = "{ENTITY}"
            direction = "in"
            resource = "{TABLE}"
        """

    def start(self) -> None:
        self.hub = self._resources.enter_context(closing(HubProcess(self.directory, self.hub_file())))
        self.process = self.hub.process

    def backfill(self) -> dict[str, Any]:
        """Return the hub's record of its backfill, which is empty before the backfill begins."""
        from crdtsync.hub.store import state

        return dict(state.State(self.hub.client).rows.get(state.BACKFILLS + "source", {}))

    def close(self) -> None:
        self._resources.close()


class PostgresToRedis(PostgresToStore):
    title = "crdtsync hub, PostgreSQL to the store and Redis"
    semantics = "mapped, merged per field, stored with its sync state, and written through to Redis"

    @classmethod
    def missing(cls) -> str:
        if importlib.util.find_spec("redis") is None:
            return "the package redis is not installed"
        return super().missing() or ("" if program("redis-server") else "redis-server is not installed")

    def hub_file(self) -> str:
        target = f"""
            [systems.cache]
            type = "redis"
            url = "redis://{LOOPBACK}:{self._redis.port}"
            [[flows]]
            system = "cache"
            entity = "{ENTITY}"
            direction = "out"
            mode = "write-through"
            tier = "critical"
        """
        return super().hub_file() + target

    def launch(self) -> None:
        """Start Redis and the hub."""
        self._redis = redis_server.Server(self.directory / "redis")
        self._resources.callback(self._redis.stop)
        self.cache = self._resources.enter_context(closing(self._redis.client()))
        super().start()

    def start(self) -> None:
        """Also wait until the hub has finished its backfill and streams changes."""
        self.launch()
        self.hub.wait_for(lambda: self.backfill().get("state") == "done")

    def await_changes(self, total: int, last: int, expected: Record) -> None:
        """Wait until Redis has had `total` writes in all, and has the record that changed last."""
        self.hub.wait_for(
            lambda: (
                self._cached([last]) == [expected]
                and self.cache.info("persistence")["rdb_changes_since_last_save"] >= total
            )
        )

    def _cached(self, ids: Sequence[int]) -> list[Record | None]:
        documents = [text and json.loads(text) for text in self.cache.mget([f"{ENTITY}:{id}" for id in ids])]
        return [document and {field: document.get(field) for field in FIELDS} for document in documents]

    def checks(self, total: int, ids: range, expected: Callable[[int], Record]) -> list[Check]:
        found = [each for start in range(0, len(ids), 1000) for each in self._cached(ids[start : start + 1000])]
        return [same("Redis has every record", found, list(map(expected, ids))), self.hub.check_store(ids, expected)]
