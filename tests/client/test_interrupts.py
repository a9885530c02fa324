"""After Ctrl-C in a blocking call, the client still works from any thread."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.conftest import DEADLINE

ROUNDS = 12  # a leak of the channel's lock shows in about one round in three; gRPC takes 0.2 s to notice each interrupt
SCRIPT = f"""
import os, signal, sys, threading
import crdtsync
from crdtsync.client.admin import AdminClient

leaving = threading.Event()

def leave(timeout, force):
    os.kill(os.getpid(), signal.SIGINT)
    leaving.wait()

with crdtsync.open(None) as node, crdtsync.serve(node, serve="", admin=sys.argv[1]) as server:
    node.leave = leave
    with crdtsync.connect(server.admin_address) as client:
        operator = AdminClient(client)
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


@pytest.mark.long
def test_interrupted_call_does_not_block_other_threads(tmp_path: Path) -> None:
    """Runs in a subprocess, because a leaked lock would also hang the process at exit."""
    arguments = [sys.executable, "-c", SCRIPT, f"unix:{tmp_path}/admin"]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=4 * DEADLINE)
    assert (done.stdout, done.returncode) == ("answered\n", 0), done.stderr
