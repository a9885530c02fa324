"""The hub as a `crdtsync start` process that can be killed."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from crdtsync.devtools.demo.process import STOP_TIMEOUT, environment
from crdtsync.devtools.demo.shop.hub_file import amended
from crdtsync.devtools.demo.shop.scale import Scale
from crdtsync.devtools.demo.shop.stock_page import install_notice
from crdtsync.devtools.ports import free_address
from crdtsync.errors import EnvironmentFault

STILL_QUEUED = 3  # the exit code of a command whose request the hub has not finished


class HubProcess:
    """It keeps its directory and its ports over restarts."""

    def __init__(self, folder: Path, scale: Scale) -> None:
        self.folder, self.log = folder, folder / "hub.log"
        self.app = folder / "app"  # the files that it serves at /app/
        install_notice(self.app)
        self.peers, self.webhooks, self.programs, self.http = (free_address() for _ in range(4))
        self.process: subprocess.Popen[bytes] | None = None
        self.environment = {  # settings meant for another node, such as CRDTSYNC_JOIN, must not reach this one
            name: value for name, value in environment().items() if not name.startswith("CRDTSYNC_")
        }
        self.environment |= {f"CRDTSYNC_{name.upper()}": str(value) for name, value in scale.node_settings.items()}
        self._start_seconds = 2 * scale.patience  # after a kill it checks all its data
        self._scale = scale

    def init(self, woo: Mapping[str, Any]) -> str:
        """Run `crdtsync hub init` for a shop with these settings.  Returns the command."""
        self.environment |= {f"WOO_{key.upper()}": woo[key] for key in ("key", "key_secret", "webhook_secret")}
        arguments = ["init", "hub.toml", "--from", woo["url"], "--to", "sqlite:///erp.db"]
        self._run(arguments)
        return f"crdtsync hub {' '.join(arguments)}"

    def amend(self, systems: Mapping[str, Mapping[str, Any]]) -> None:
        """Edit the file as a user would.  `systems` has the keys to set in each."""
        path, systems = self.folder / "hub.toml", {name: self._without_dsn(keys) for name, keys in systems.items()}
        path.write_text(amended(path.read_text(), self.webhooks, systems, self._scale))

    def _without_dsn(self, settings: Mapping[str, Any]) -> Mapping[str, Any]:
        """It may have a password, so the hub gets it from its environment."""
        if "dsn" not in settings:
            return settings
        self.environment["ERP_DSN"] = settings["dsn"]
        return {**settings, "dsn": "${ERP_DSN}"}

    def start(self) -> None:
        """Returns once it receives webhooks.  Raises EnvironmentFault."""
        flags = ["--name", "hub", "--listen", self.peers, "--serve", self.programs, "--http", self.http]
        flags += ["--http-app", str(self.app)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "crdtsync", "start", "hub", "--hub", "hub.toml", *flags],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        deadline = time.monotonic() + self._start_seconds
        while not self._listening():
            self.check()
            if time.monotonic() > deadline:
                raise self._fault(f"The hub did not start within {self._start_seconds} seconds.")
            time.sleep(0.1)

    def command(self, *arguments: str) -> list[str]:
        """Run `crdtsync hub ...` as an operator would.  Returns its output, or raises EnvironmentFault."""
        return self._run([*arguments, "--node", self.programs])

    def _run(self, arguments: list[str]) -> list[str]:
        done = subprocess.run(
            [sys.executable, "-m", "crdtsync", "hub", *arguments],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode not in (0, STILL_QUEUED):
            raise self._fault(f"`crdtsync hub {arguments[0]}` failed: {done.stderr.strip()}")
        return done.stdout.splitlines()

    def _listening(self) -> bool:
        host, _, port = self.webhooks.rpartition(":")
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    def check(self) -> None:
        """Raises EnvironmentFault if the hub has ended by itself."""
        if self.process and self.process.poll() is not None:
            raise self._fault(f"The hub ended with status {self.process.returncode}.")

    def _fault(self, message: str) -> EnvironmentFault:
        if not self.log.exists():
            return EnvironmentFault(message, changed="")
        lines = self.log.read_text(errors="replace").splitlines()
        return EnvironmentFault(message, hint=f"{self.log} ends with: {' '.join(lines[-3:])}", changed="")

    def kill(self) -> None:
        """SIGKILL."""
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def close(self) -> None:
        try:
            if self.process:
                self.process.terminate()
                self.process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            pass
        finally:
            self.kill()
