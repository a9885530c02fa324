"""Real servers for the connector tests, one module each.  They listen on loopback and end with the test run.

A test whose server is absent is skipped with the reason.  With HUB_TEST_STRICT=1, as in CI, it fails instead.
"""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from crdtsync.devtools.ports import free_port

NOBODY = 65534


def absent(reason):
    """Skip the test, or fail it where servers are required."""
    if os.environ.get("HUB_TEST_STRICT"):
        pytest.fail(reason)
    pytest.skip(reason)


def program(name, *folders, advice):
    """The path of a program in one of the folders or on PATH."""
    found = shutil.which(name, path=os.pathsep.join([*map(str, folders), os.environ["PATH"]]))
    return found or absent(f"{name} is not installed ({advice})")


def output_of(*command, given=None):
    """Run a client program, which has to succeed, with `given` as its input."""
    done = subprocess.run(command, input=given, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def installed(name):
    """The folder of a server that `.ci/servers` installs, whether or not it exists."""
    return Path(os.environ.get("HUB_TEST_SERVERS", "/var/tmp/crdtsync-servers"), name)


def sample(name):
    """A published payload, such as "shopify/hmac_vector.json", from the folder that HUB_TEST_SAMPLES names."""
    if not os.environ.get("HUB_TEST_SAMPLES"):
        pytest.skip("HUB_TEST_SAMPLES does not name a folder of sample payloads")
    return Path(os.environ["HUB_TEST_SAMPLES"], name)


class Server:
    """A server process with its own folder and port.  It can be killed and started again on both."""

    unprivileged = False  # some servers refuse to run as root
    start_seconds = 60

    def __init__(self):
        self.folder, self.port, self.process = Path(tempfile.mkdtemp(prefix="crdtsync-server-")), free_port(), None
        self.user = {}
        if self.unprivileged and os.geteuid() == 0:
            os.chown(self.folder, NOBODY, NOBODY)
            self.user = {"user": NOBODY, "group": NOBODY, "extra_groups": []}

    def command(self):
        raise NotImplementedError

    def environment(self):
        return {}

    def ready(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def start(self):
        log = self.folder / "server.log"
        with log.open("ab") as out:
            self.process = subprocess.Popen(
                [str(part) for part in self.command()], env={**os.environ, **self.environment()}, cwd=self.folder,
                stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True, **self.user,
            )  # fmt: skip
        deadline = time.monotonic() + self.start_seconds
        while not self.ready():
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise RuntimeError(f"{type(self).__name__} did not start:\n{log.read_text(errors='replace')[-3000:]}")
            time.sleep(0.05)

    def kill(self):
        if self.process is not None:
            try:
                os.killpg(self.process.pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
            self.process.wait()
            self.process = None

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)
