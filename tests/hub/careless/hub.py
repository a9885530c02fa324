"""The hub as an operator has it: a file, a process with a log, and commands."""

import json
import subprocess
import sys

from tests.cli.running import call, environment
from tests.hub.careless.model import DELETES_MAX
from tests.hub.careless.schedule import ENTITIES, TABLES
from tests.hub.servers import free_port
from tests.system.integration.waiting import until


def hub_file(schedule, systems):
    lines = []
    for entity in ENTITIES:
        lines += [f"[entities.{entity}.fields]", 'serial = "lww"', 'name = "lww"', 'price = "lww"']
    for name, system in systems.items():
        lines += [f"[systems.{name}]", *_settings(system.settings)]
    for table in TABLES:
        flow = {**table._asdict(), "name": table.flow, "resource": table.entity, "latency_max": 0}
        flow |= {"breaker_pause": 1, "verify_every": 1 if table in schedule.verified_often else 0}
        if table.is_read:
            flow["deletes_max"] = DELETES_MAX
        if table.system == "cache":
            flow |= {"resource": table.entity + ":{key}", "mode": "write-through"}
        if table.system == "search":
            flow["resource"] = systems["search"].index
        lines += ["[[flows]]", *_settings(flow)]
    return "\n".join(lines)


def _settings(values):
    return [f"{name} = {json.dumps(value)}" for name, value in values.items()]


class Hub:
    def __init__(self, folder, text):
        self._folder, self._address, self._process = folder, f"127.0.0.1:{free_port()}", None
        self.log = folder / "hub.log"
        self.log.touch()
        (folder / "hub.toml").write_text(text)

    def start(self):
        """It leaves a running hub alone."""
        if self._process is not None:
            return
        command = [sys.executable, "-m", "crdtsync", "start", "node", "--hub", "hub.toml", "--serve", self._address]
        command += ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--metrics", ""]
        starts = self._starts()
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                command, cwd=self._folder, env=environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        until(lambda: self._starts() > starts or self._process.poll() is not None, 120)

    def _starts(self):
        return self.log.read_text().count(" is ready: ")

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def _command(self, *arguments):
        assert self._process.poll() is None, "The hub has ended by itself."
        return call("hub", *arguments, "--node", self._address, "-o", "json")

    def strict_status(self):
        """(whether `status --strict` passes, its output).  A hub that does not answer yet has no flows."""
        done = self._command("status", "--strict")
        found = json.loads(done.out) if done.out else {}
        return done.code == 0, {"flows": [], "open_conflicts": 0, "problems": [done.err], "warnings": []} | found

    def open_conflicts(self):
        return json.loads(self._command("conflicts", "list", "--status", "open").out)

    def resolve(self, conflict, side):
        """It may be refused, if the hub has replaced the conflict meanwhile."""
        self._command("conflicts", "resolve", conflict["id"], "--side", side, "--reason", "test", "--by", "test")
