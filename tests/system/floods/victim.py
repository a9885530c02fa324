"""The node under test: `python -m tests.system.floods.victim DIR [CA CERT KEY]`.

It prints its addresses as one JSON line, then answers each line on stdin with its contents and resource use.
"""

from __future__ import annotations

import ctypes
import json
import sys
from typing import Any

import psutil

import crdtsync
from crdtsync.service import interceptor
from crdtsync.service import server as listening
from crdtsync.transport import descriptors
from tests.system.floods.wire import many_files

SETTINGS: dict[str, Any] = {"connect_timeout": 2.0, "keepalive_interval": 2.0, "keepalive_timeout": 2.0}
SERVER_SETTINGS: dict[str, Any] = {
    "keepalive_interval": 2.0, "keepalive_timeout": 2.0, "connections_max": 20_000, "watchers_max": 64,
}  # fmt: skip


trim = getattr(ctypes.CDLL(None), "malloc_trim", lambda pad: 0)  # glibc only


def main(directory: str, *files: str) -> None:
    many_files()
    descriptors.LISTENERS = 1  # only one port is flooded at a time
    listening.HANDSHAKE_TIMEOUT, interceptor.STALL_MAX = 2.0, 5.0
    tls = dict(zip(("tls_ca", "tls_cert", "tls_key"), files, strict=False))
    with (
        crdtsync.open(
            directory, name="victim", listen="127.0.0.1:0", connections_max=20_000, **SETTINGS, **tls
        ) as node,
        crdtsync.serve(node, admin="127.0.0.1:0", **SERVER_SETTINGS) as server,
    ):
        print(json.dumps({"node": node.address, "data": server.address, "admin": server.admin_address}), flush=True)
        process = psutil.Process()
        for _ in sys.stdin:
            trim(0)  # keep freed memory out of the RSS
            status = node.status()
            stats = {
                "keys": [key for key in node.keys("") if key != "honest"],
                "buckets": node.buckets(),
                "watches": sum(service["watches"] for service in status["service"]),
                "running": sum(service["running"] for service in status["service"]),
                "counters": status["counters"],
                "members": len(status["members"]),
                "rss": process.memory_info().rss,
                "files": process.num_fds(),
            }
            print(json.dumps(stats), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
