"""`serve_redis` and `RedisServer`: the listener, and the thread that serves its connections in rounds.

It has a thread of its own, since a command may wait for the store's lock or for the disk, and the loop that
carries replication must not.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from crdtsync.config import is_loopback, split_address
from crdtsync.listener.sockets import listen
from crdtsync.listener.tls import RenewingContext
from crdtsync.redis import settings
from crdtsync.redis.access import Access
from crdtsync.redis.commands.table import COMMANDS
from crdtsync.redis.rounds import Rounds
from crdtsync.redis.scripts.interpreter import why_scripts_are_off
from crdtsync.redis.session import Shared
from crdtsync.transport.loop import check_process

if TYPE_CHECKING:
    from crdtsync.node.node import Node

log = logging.getLogger("crdtsync.redis")

THREAD = "crdtsync-redis"


def serve_redis(
    node: Node, address: str = "127.0.0.1:6379", *, buckets: Sequence[str] = (), insecure: bool = False
) -> RedisServer:
    """Serve a node to Redis clients, until the result or the node is closed.

    `address` is host:port, where port 0 picks a free port. A node with a certificate serves TLS. Beyond loopback it
    needs that and enabled access control, or `insecure` here or in the node's settings. `buckets` are those of the
    databases 0, 1 and so on; the others have "default" for 0, and "redis-N" for N.

    Raises ConfigError, InsecureAddress, CertificateError, ListenFailed or Closed.
    """
    return RedisServer(node, address, buckets, insecure or node.config.insecure)


class RedisServer:
    """A running server, and a context manager that closes it. `address` is its host:port, and `url` its URL."""

    def __init__(self, node: Node, address: str, buckets: Sequence[str], insecure: bool) -> None:
        check_process()
        node.local.check()
        config, has_tls = node.config, settings.uses_tls(node.config)
        settings.check_address(address, config, insecure)
        # A node with TLS may have `insecure` just for its metrics, and that must not open its data to the network.
        needs_login = has_tls and not is_loopback(split_address("redis", address)[0])
        self._node, self._process = node, os.getpid()
        self._shared = Shared(node, settings.database_buckets(buckets), Access(node, needs_login), COMMANDS)
        tls = RenewingContext(config.tls_cert, config.tls_key, config.tls_ca, "Redis") if has_tls else None
        listening, self.address, _ = listen(address, "The Redis server")
        self.url = f"{'rediss' if has_tls else 'redis'}://{self.address}"
        self._rounds = Rounds(self._shared, tls.context if tls else None, listening)
        self._thread = threading.Thread(target=self._rounds.run, name=THREAD, daemon=True)
        self._thread.start()
        try:
            self._shared.relay.open()
            node.attach(self)
        except BaseException:
            self.close()
            raise
        log.info("%s: serves Redis clients at %s", node.name, self.url)
        if self._shared.interpreter is None:
            log.warning("%s: many Redis libraries will go wrong. %s", node.name, why_scripts_are_off())

    def close(self) -> None:
        """Finish the commands that are running, close all connections, and stop listening. Idempotent."""
        if os.getpid() != self._process:
            return  # in a forked child, the port and the thread belong to the parent
        self._node.detach(self)
        self._rounds.stop()
        self._thread.join()
        self._shared.relay.close()
        self._shared.access.guard.audit.flush(counts=True)

    def __enter__(self) -> RedisServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- called by the node (`crdtsync.node.node.Attached`)

    def status(self) -> dict[str, Any]:
        """Return the server's section of `Node.status()`. Readers expect the addresses of a gRPC server in each."""
        return {
            "address": "", "admin_address": "", "redis_address": self.address,
            "encryption": "plaintext" if self._rounds.tls is None else "tls",
            "connections": len(self._shared.sessions), "commands": self._shared.commands_run,
            "scripts": self._shared.interpreter is not None, "refused_commands": dict(self._shared.refused),
            "stopped_scripts": dict(self._shared.stopped_scripts), "dropped_messages": self._shared.relay.dropped(),
        }  # fmt: skip

    def state_changed(self, state: str) -> None:
        """Do nothing: each transaction checks the node's state."""
