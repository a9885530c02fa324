"""^C in a blocking call: whoever uses the client afterwards, on whatever thread, gets answers."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.client.conftest import DEADLINE

ROUNDS = 12  # more than one interrupt in three used to leave the channel's lock held; each takes gRPC 0.2 s to notice
SCRIPT = f"""
import os, signal, sys, threading
import crdtsync
from crdtsync.client.admin import Operator

leaving = threading.Event()

def leave(timeout):
    os.kill(os.getpid(), signal.SIGINT)
    leaving.wait()

with crdtsync.open(None) as node, crdtsync.serve(node, serve="", admin=sys.argv[1]) as server:
    node.leave = leave
    with crdtsync.connect(server.admin_address) as client:
        operator = Operator(client)
        for number in range({ROUNDS}):
            leaving.clear()
            try:
                operator.leave(1.0)
            except KeyboardInterrupt:
                leaving.set()
            other = threading.Thread(target=operator.members, daemon=True)
            other.start()
            other.join({DEADLINE})
            if other.is_alive():
                print("locked out in round", number, flush=True)
                os._exit(1)
print("answered", flush=True)
"""


def test_an_interrupted_call_keeps_no_other_thread_waiting(tmp_path: Path) -> None:
    """In a process of its own, which would hang at the end as well."""
    arguments = [sys.executable, "-c", SCRIPT, f"unix:{tmp_path}/admin"]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=4 * DEADLINE)
    assert (done.stdout, done.returncode) == ("answered\n", 0), done.stderr
