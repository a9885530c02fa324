"""Node processes on virtual hosts, with control over their lifecycle, wall clocks and disks."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import signal
import struct
import subprocess
import sys
from pathlib import Path

from tests.system.integration.waiting import until

from .hosts import Hosts, call

ROOT = Path(__file__).parents[3]
PORT = 7400
START_MAX = 60.0  # seconds for a node to start serving
STOP_MAX = 30.0  # seconds for a graceful shutdown
DISK_BYTES = 192 * 1024 * 1024  # size of each node's tmpfs


class Machine:
    """A host with a disk, a clock and, most of the time, a running node."""

    def __init__(self, hosts: Hosts, number: int, place: Path, shim: Path) -> None:
        self.hosts, self.number, self.place, self.shim = hosts, number, place / f"m{number}", shim
        self.disks_lost = 0  # number of disks lost so far
        self.process: subprocess.Popen[bytes] | None = None
        self.place.mkdir()
        self.disk = self.place / "disk"
        self.disk.mkdir()
        call("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "crdtsync-test", str(self.disk))
        self._shift = self.place / "clock"
        self.shift(0.0)

    @property
    def name(self) -> str:
        """The node's name, which changes after each lost disk."""
        return f"n{self.number}" if not self.disks_lost else f"n{self.number}-{self.disks_lost}"

    @property
    def directory(self) -> Path:
        return self.disk / self.name

    @property
    def address(self) -> str:
        return f"{self.hosts.address(self.number)}:{PORT}"

    @property
    def socket(self) -> str:
        """The client address: a Unix socket, which network faults do not affect."""
        return f"unix:{self.place / 'data.sock'}"

    @property
    def admin(self) -> str:
        return f"unix:{self.place / 'admin.sock'}"

    def shift(self, seconds: float) -> None:
        """Set the offset of the machine's wall clock."""
        self._shift.touch()
        with self._shift.open("r+b") as file:
            file.write(struct.pack("<q", int(seconds * 1e9)))

    def start(self, join: list[str]) -> None:
        """Start the node and wait until it serves."""

        def serves() -> bool:
            assert self.process is not None and self.process.poll() is None, self.log()
            return self.serving()

        self.launch(join)
        until(serves, START_MAX, every=0.05, what=lambda: f"{self.name} does not serve: {self.log()}")

    def launch(self, join: list[str]) -> None:
        """Start the node."""
        flags = ["--name", self.name, "--listen", self.address, "--insecure"]
        flags += ["--serve", self.socket, "--admin", self.admin]
        for address in join:
            flags += ["--join", address]
        environment = os.environ | {"LD_PRELOAD": str(self.shim), "CLOCK_SHIFT": str(self._shift)}
        with (self.place / "log").open("ab") as log:
            command = [sys.executable, "-m", "crdtsync", "start", str(self.directory), *flags]
            self.process = self.hosts.run(self.number, command, cwd=ROOT, env=environment, stdout=log, stderr=log)

    def serving(self) -> bool:
        """Return whether the node answers `crdtsync status` and is a member."""
        done = self.crdtsync("status", "--output", "json")
        return done.returncode == 0 and b'"member"' in done.stdout

    def crdtsync(self, *arguments: str, timeout: float = 60) -> subprocess.CompletedProcess[bytes]:
        """Run a CLI command against this node."""
        command = [sys.executable, "-m", "crdtsync", *arguments, "--node", self.admin]
        return subprocess.run(command, cwd=ROOT, capture_output=True, timeout=timeout, check=False)

    def send(self, what: signal.Signals) -> None:
        if self.process is not None:
            self.process.send_signal(what)

    def kill(self) -> None:
        """Kill the node with SIGKILL."""
        self.send(signal.SIGKILL)
        if self.process is not None:
            self.process.wait(STOP_MAX)

    def stop(self) -> int:
        """Stop the node gracefully and return its exit status."""
        self.send(signal.SIGTERM)
        assert self.process is not None
        return self.process.wait(STOP_MAX)

    def fill(self) -> None:
        """Fill the disk."""
        with (self.disk / "filling").open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:  # until a write fails; the node also writes, so the free space is not known in advance
                file.write(bytes(65536))

    def drain(self) -> None:
        """Free the space that `fill` took."""
        (self.disk / "filling").unlink(missing_ok=True)

    def flip_bits(self, rng: random.Random) -> str:
        """Flip some bits in one file of a stopped node, and return the file's name."""
        files = sorted(path for path in self.directory.rglob("*") if path.is_file() and path.stat().st_size)
        path = rng.choice(files)
        with path.open("r+b") as file:
            for _ in range(rng.choice((1, 8, 64))):
                at = rng.randrange(path.stat().st_size)
                file.seek(at)
                byte = file.read(1)[0]
                file.seek(at)
                file.write(bytes([byte ^ 1 << rng.randrange(8)]))
        return path.name

    def check(self) -> subprocess.CompletedProcess[bytes]:
        """Run `crdtsync check` on the store of a stopped node."""
        command = [sys.executable, "-m", "crdtsync", "check", str(self.directory)]
        return subprocess.run(command, cwd=ROOT, capture_output=True, timeout=STOP_MAX, check=False)

    def lose_disk(self) -> None:
        """Delete the node's directory. The next node on this machine gets a new name."""
        shutil.rmtree(self.directory, ignore_errors=True)
        self.disks_lost += 1

    def log(self) -> str:
        return (self.place / "log").read_text(errors="replace")[-4000:]

    def close(self) -> None:
        if self.process is not None and self.process.poll() is None:
            self.send(signal.SIGCONT)
            self.kill()
        call("umount", "-l", str(self.disk))
