"""Receivers of webhooks, each in a process of its own: the hub, and its HTTP server with nothing behind it."""

from __future__ import annotations

import secrets
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from importlib import metadata
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import ENTITY, HubProcess, hub_missing
from crdtsync.devtools.bench.datasets import Record
from crdtsync.devtools.bench.processes import ChildProcess, serve_requests
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.ports import LOOPBACK, free_port
from crdtsync.errors import EnvironmentFault

PATH = "/hooks/sender"
DRAIN_SECONDS = 120.0  # for the restarted hub to work off its inbox


class Receiver(Adapter):
    """Listens on `port`, for requests that are signed with `secret`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.port, self.secret = free_port(), secrets.token_hex(16)

    @classmethod
    def missing(cls) -> str:
        return hub_missing()


class HubWebhooks(Receiver):
    title = "crdtsync hub, webhooks"
    semantics = "verified, parsed and queued; merged in the same process meanwhile"
    durability = "synced before the response"
    keeps = "disk"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._hub = self._start()
        self._hub.wait_for(self._listening)

    def _listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((LOOPBACK, self.port)) == 0

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def _start(self) -> HubProcess:
        text = f"""
            hub.listen = "{LOOPBACK}:{self.port}"
            entities.{ENTITY} = {{}}
            systems.sender = {{ type = "http", webhook_secret = "{self.secret}" }}
            flows = [{{ system = "sender", entity = "{ENTITY}", direction = "in" }}]
        """
        return HubProcess(self.directory, text)

    def checks(self, ids: range, expected: Callable[[int], Record]) -> list[Check]:
        """Kill the hub at once, restart it, and check that it processes every acknowledged webhook."""
        from crdtsync.hub.store import state
        from crdtsync.hub.store.logs import queues

        self._hub.close()
        hub = self._hub = self._start()
        with suppress(EnvironmentFault):  # the checks say what is missing
            hub.wait_for(lambda: not queues.depth(state.State(hub.client), queues.inbox("sender")), DRAIN_SECONDS)
        found = hub.count()
        kept = Check("nothing is lost with kill -9", found == len(ids), f"{found} of {len(ids)}")
        return [kept, hub.check_store(ids, expected)]

    def close(self) -> None:
        self._hub.close()


class EmptyAnswers(Receiver):
    title = "the hub's HTTP server, empty 200"
    semantics = "the body is read and dropped"
    durability = "nothing is kept"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._server = ChildProcess(_serve_empty, self.port)
        self._server.call("received")

    @classmethod
    def version(cls) -> str:
        return f"uvicorn {metadata.version('uvicorn')}"

    def checks(self, ids: range, expected: Callable[[int], Record]) -> list[Check]:
        found = self._server.call("received")
        return [Check("every request is received", found == len(ids), f"{found} of {len(ids)}")]

    def close(self) -> None:
        self._server.stop()


def _serve_empty(pipe: Connection, port: int) -> None:
    from crdtsync.listener.asgi import Listener

    received = 0

    async def app(scope: Any, receive: Any, send: Any) -> None:
        nonlocal received
        while (await receive()).get("more_body"):
            pass
        received += 1
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"0")]})
        await send({"type": "http.response.body", "body": b""})

    with closing(Listener(app, f"{LOOPBACK}:{port}", "The server")):
        serve_requests(pipe, {"received": lambda: received})
