"""Runs real nodes for the client's tests.

It prints the address of a control server on loopback, and ends when its input does. POST /NAME calls the method NAME
of `Nodes` with the JSON body as its keyword arguments.
"""

from __future__ import annotations

import json
import sys
import threading
import traceback
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from unittest.mock import patch

from crdtsync.access import guard_of
from crdtsync.access.policy import Rule
from crdtsync.testing import Cluster, identity_provider
from crdtsync.web import serve_http
from crdtsync.web.api import subscriptions

WAIT_SECONDS = 60


class Nodes:
    """One cluster at a time."""

    def __init__(self, provider: identity_provider.IdentityProvider) -> None:
        self.provider = provider
        self.opened = ExitStack()

    def start(self, size: int, login: bool, settings: dict[str, Any]) -> list[str]:
        """Replace the cluster, and return the URLs of its nodes."""
        self.opened.close()
        self.cluster = self.opened.enter_context(Cluster(size))
        self.registry = guard_of(self.cluster[0]).registry
        if login:
            settings = self.provider.settings | settings
            self.allow("login:owner", [["read", "default", ""], ["write", "default", ""]])
            self.registry.set_enabled(True)
            self.converge()
        return [self.opened.enter_context(serve_http(node, "127.0.0.1:0", **settings)).url for node in self.cluster]

    def token(self, user: str, roles: list[str], lifetime: float = 3600) -> str:
        return self.provider.token(user, lifetime, roles=roles)

    def cluster_token(self, user: str) -> str:
        """Add one of the cluster's own users, and return a token of theirs."""
        self.registry.grant(user, ["admin"])
        return self.registry.create_token(user)[0]

    def allow(self, role: str, rules: list[list[str]]) -> None:
        self.registry.allow(role, [Rule(*rule) for rule in rules])

    def remove_role(self, role: str) -> None:
        self.registry.remove_role(role)

    def block(self, user: str) -> None:
        self.registry.block(user)

    def unblock(self, user: str) -> None:
        self.registry.unblock(user)

    def limit_streams(self, most: int) -> None:
        self.opened.enter_context(patch.object(subscriptions, "STREAMS_MAX", most))

    def partition(self) -> None:
        self.cluster.partition(0)

    def heal(self) -> None:
        self.cluster.heal()
        self.converge()

    def converge(self) -> None:
        self.cluster.wait_converged(WAIT_SECONDS)


class Handler(BaseHTTPRequestHandler):
    nodes: Nodes

    def do_POST(self) -> None:
        arguments = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        try:
            status, answer = 200, getattr(self.nodes, self.path[1:])(**arguments)
        except Exception:
            status, answer = 500, traceback.format_exc()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def log_message(self, *_: Any) -> None:
        """Keep requests out of the tests' output."""


def main() -> None:
    with identity_provider.IdentityProvider() as provider, HTTPServer(("127.0.0.1", 0), Handler) as server:
        Handler.nodes = Nodes(provider)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        print(f"http://127.0.0.1:{server.server_port}", flush=True)
        sys.stdin.read()
        Handler.nodes.opened.close()


if __name__ == "__main__":
    main()
