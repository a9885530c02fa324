"""A pod: an edge node with a fresh name and an empty directory that writes, and then closes or is killed."""

from __future__ import annotations

import os
import signal
import sys

import crdtsync


def main(directory: str, name: str, servers: str, ending: str) -> None:
    with crdtsync.open(
        directory, name=name, role="edge", join=servers.split(","), lease=1.0, close_timeout=60.0
    ) as pod:
        pod.gcounter("hits").increment()
        pod.lwwregister(f"session:{name}").set(name)
        if ending == "killed":
            pod.sync_now()
            os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main(*sys.argv[1:])
