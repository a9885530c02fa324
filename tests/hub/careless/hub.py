"""The hub as an operator has it: a file, a process with a log, and commands."""

import json
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager

from crdtsync.devtools.ports import free_port
from tests.cli.running import call, environment
from tests.hub.careless.model import DELETES_MAX
from tests.hub.careless.schedule import ENTITIES, TABLES
from tests.system.integration.waiting import until


def hub_file(schedule, systems, flows=None):
    """`flows` has other settings for some tables."""
    lines = []
    for entity in ENTITIES:
        lines += [f"[entities.{entity}.fields]", 'serial = "lww"', 'name = "lww"', 'price = "lww"']
    for name, system in systems.items():
        lines += [f"[systems.{name}]", *_settings(system.settings)]
    for table in TABLES:
        flow = {**table._asdict(), "name": table.flow, "resource": table.entity, "latency_max": 0}
        flow |= {"breaker_pause": 1, "verify_every": 1 if table in schedule.verified_often else 0}
        if table.is_read:
            flow |= {"deletes_max": DELETES_MAX, "reload_wait": schedule.reload_wait}
        if table.system == "cache":
            flow |= {"resource": table.entity + ":{key}", "mode": "write-through"}
        if table.system == "search":
            flow["resource"] = systems["search"].index
        lines += ["[[flows]]", *_settings(flow | (flows or {}).get(table, {}))]
    return "\n".join(lines)


def _settings(values):
    return [f"{name} = {json.dumps(value)}" for name, value in values.items()]


class Hub:
    def __init__(self, folder, text, *, has_admin_socket=False, options=("--listen", "127.0.0.1:0")):
        """Only through that socket can `hub init` reach a running hub.  It needs a `folder` with a short path."""
        self._options = [*options, *([] if has_admin_socket else ["--admin", "127.0.0.1:0"])]
        self._folder, self.address, self._process = folder, f"127.0.0.1:{free_port()}", None
        self.file, self.log = folder / "hub.toml", folder / "hub.log"
        self.log.touch()
        self.file.write_text(text)

    @property
    def is_running(self):
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self):
        return self._process.pid

    @property
    def logs(self):
        return [self.log]

    def start(self):
        """It leaves a running hub alone."""
        if self._process is not None:
            return
        command = [sys.executable, "-m", "crdtsync", "start", "node", "--hub", "hub.toml", "--serve", self.address]
        command += [*self._options, "--metrics", ""]
        starts = self._starts()
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                command, cwd=self._folder, env=environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        until(lambda: self._starts() > starts or not self.is_running, 120)

    def _starts(self):
        return self.log.read_text().count(" is ready: ")

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self):
        if self.is_running:
            self._process.terminate()
            assert self._process.wait(120) == 0
        self._process = None

    @contextmanager
    def frozen(self):
        """As in a virtual machine that is paused.  A hub that is down stays so."""
        if self.is_running:
            self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            if self.is_running:
                self._process.send_signal(signal.SIGCONT)

    def restart_with(self, text):
        """Returns the hub file's former text."""
        former = self.file.read_text()
        self.stop()
        self.file.write_text(text)
        self.start()
        return former

    def back_up(self):
        self.stop()
        self.copy_directory()
        self.start()

    def copy_directory(self):
        shutil.rmtree(self._folder / "backup", ignore_errors=True)
        sockets = shutil.ignore_patterns("*.sock")  # a killed node leaves its socket, which holds no data
        shutil.copytree(self._folder / "node", self._folder / "backup", ignore=sockets)

    def restore(self):
        """It leaves the hub stopped."""
        self.stop()
        shutil.rmtree(self._folder / "node")
        (self._folder / "backup").rename(self._folder / "node")

    def command(self, *arguments):
        assert self.is_running, "The hub has ended by itself."
        return call("hub", *map(str, arguments), "--node", self.address, "-o", "json")

    def strict_status(self):
        """(whether `status --strict` passes, its output).  A hub that does not answer yet has no flows."""
        done = self.command("status", "--strict")
        found = json.loads(done.out) if done.out else {}
        return done.code == 0, {"flows": [], "open_conflicts": 0, "problems": [done.err], "warnings": []} | found

    def remove_leftovers(self, table):
        """Follow the status's advice about a table that a wrong file has named.  Nothing else may be left over."""
        for leftover in self.strict_status()[1]["leftovers"]:
            assert leftover["tables"] == [table], leftover
            done = call(*shlex.split(leftover["command"])[1:], "--yes", "--node", self.address)
            assert done.code == 0, done

    def conflicts(self, status="open"):
        return json.loads(self.command("conflicts", "list", "--status", status).out)

    def held_rows(self, entity):
        listed = json.loads(self.command("conflicts", "list", "--entity", entity, "--limit", 0).out)
        return [each for each in listed if each["kind"] == "held" and each["key"]]

    def drop_letters(self, reason):
        if ids := [each["id"] for each in json.loads(self.command("dlq", "list").out) if each["reason"] == reason]:
            assert call("hub", "dlq", "drop", *ids, "--node", self.address).code == 0

    def resolve(self, conflict, side):
        """It may be refused, if the hub has replaced the conflict meanwhile."""
        self.command("conflicts", "resolve", conflict["id"], "--side", side, "--reason", "test", "--by", "test")
