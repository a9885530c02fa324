"""Runs the flights demo: starts a process per airport, kills one, partitions another, then checks the replicas."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from crdtsync.devtools.demo.compare import compare
from crdtsync.devtools.demo.expected import expect
from crdtsync.devtools.demo.flights import AIRPORTS, data_file, records, shares
from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.demo.outcome import Outcome, Recovery
from crdtsync.devtools.demo.process import STOP_TIMEOUT, Process, Task
from crdtsync.devtools.demo.report import print_report
from crdtsync.devtools.demo.screen import AirportProgress, Screen, make_screen
from crdtsync.errors import EnvironmentFault, Misuse

T = TypeVar("T")

FOUNDER, KILLED, CUT = AIRPORTS  # the nodes that found the cluster, get killed and get partitioned
OUTAGE = 4.0  # seconds that the kill and the partition each last
POLL = 0.1  # seconds between polls of the processes
STALL_TIMEOUT = 180.0  # seconds without progress before the demo fails
CATCH_UP_TIMEOUT = 120.0  # seconds allowed for a replica to catch up
GC_TIMEOUT = 20.0  # seconds allowed for the final tombstone GC

# The fraction of its flights that an airport may replay in each phase, so that even a short run has flights left to
# write during the kill and the partition. A long run barely waits at these limits.
HALF, BEFORE_KILL, WHILE_DEAD, BEFORE_CUT, WHILE_CUT, TO_THE_END = 0.5, 0.6, 0.7, 0.8, 0.9, 1.0


class Coordinator:
    """One run of the demo, in one directory."""

    def __init__(self, file: Path, directory: Path, rows: int | None, screen: Screen) -> None:
        self.file, self.directory, self.rows, self.screen = file, directory, rows, screen
        self.counts = shares(file, rows)
        self.network = ProxyNetwork(AIRPORTS)
        self.processes = {airport: Process(airport, directory / f"{airport}.log") for airport in AIRPORTS}
        self.outcome = Outcome(sum(self.counts.values()))
        self.notes = dict.fromkeys(AIRPORTS, "")
        self.down: set[str] = set()  # killed on purpose
        self.last_change = time.monotonic()  # when the progress last changed
        self.progress: object = None

    # -- the scenario

    def run(self) -> Outcome:
        """Run the scenario. Raises CrdtsyncError if a process fails or stalls."""
        self.start_cluster()
        began, before = time.monotonic(), self.replayed()
        self.allow(BEFORE_KILL)
        if self.processes[KILLED].position < self.counts[KILLED] * HALF:
            self.wait_until(lambda: self.processes[KILLED].position >= self.counts[KILLED] * HALF)
            self.kill_one(KILLED)
            self.cut_one(CUT)
        self.allow(TO_THE_END)
        self.wait_until(lambda: self.replayed() == self.outcome.rows)
        self.outcome.seconds = time.monotonic() - began
        self.outcome.rows -= before
        self.settle()
        self.compare()
        return self.outcome

    def start_cluster(self) -> None:
        """Start the founder, then the other nodes, which join using only its address."""
        self.wait_until_up(FOUNDER, self.start(FOUNDER))
        started = {airport: self.start(airport) for airport in (KILLED, CUT)}
        for airport, ready in started.items():
            self.wait_until_up(airport, ready)
        self.screen.log(f"Three nodes are up: {', '.join(AIRPORTS)}.")

    def start(self, airport: str) -> Future[str]:
        """Start an airport's process. Return a future of its node's listen address."""
        task = Task(
            airport,
            str(self.directory / airport),
            str(self.file),
            self.counts[airport],
            self.network.address(airport),
            self.network.outbound_address(airport),
            [] if airport == FOUNDER else [self.network.address(FOUNDER)],
        )
        self.notes[airport] = "starting"
        return self.processes[airport].start(task)

    def wait_until_up(self, airport: str, ready: Future[str]) -> None:
        """Wait until the node is up, then point its inbound proxy at it."""
        self.network.set_target(airport, self.wait(ready, f"{airport} to start"))
        self.notes[airport] = ""

    def kill_one(self, airport: str) -> None:
        process, others = self.processes[airport], [other for other in AIRPORTS if other != airport]
        self.down.add(airport)
        process.kill()
        self.notes[airport] = "killed"
        self.screen.log(f"{airport}: killed with kill -9 at flight {process.position:,}.")
        self.write_through_outage(others, WHILE_DEAD)
        missed = self.tokens(others)
        events = self.behind(airport)
        restarted = time.monotonic()
        self.down.discard(airport)
        self.wait_until_up(airport, self.start(airport))
        self.allow(BEFORE_CUT)
        self.wait(process.request("wait", tokens=missed, timeout=CATCH_UP_TIMEOUT), f"{airport} to catch up")
        self.record_recovery(f"{airport}, after its restart", events, restarted)

    def cut_one(self, airport: str) -> None:
        others = [other for other in AIRPORTS if other != airport]
        self.network.cut(airport)
        self.notes[airport] = "cut off"
        self.screen.log(f"{airport}: cut off from {' and '.join(others)}.")
        self.write_through_outage(AIRPORTS, WHILE_CUT)
        inside, outside = self.tokens([airport]), self.tokens(others)
        events = self.behind(airport) + max(map(self.behind, others))
        healed = time.monotonic()
        self.network.heal(airport)
        self.notes[airport] = ""
        self.allow(TO_THE_END)
        waits = [self.processes[airport].request("wait", tokens=outside, timeout=CATCH_UP_TIMEOUT)]
        waits += [self.processes[other].request("wait", tokens=inside, timeout=CATCH_UP_TIMEOUT) for other in others]
        for each in waits:
            self.wait(each, f"{airport} and its peers to catch up")
        self.record_recovery(f"{airport} and its peers, after healing", events, healed)

    def write_through_outage(self, airports: tuple[str, ...] | list[str], share: float) -> None:
        """Wait for the outage to pass while the given airports keep writing, up to `share` of their flights."""
        before = {airport: self.processes[airport].position for airport in airports}
        self.allow(share)
        end = time.monotonic() + OUTAGE

        def progressed(airport: str) -> bool:  # a short run may have no flights left in this phase
            position = self.processes[airport].position
            return position > before[airport] or position >= self.share(airport, share)

        self.wait_until(lambda: time.monotonic() >= end and all(map(progressed, airports)))

    def record_recovery(self, what: str, events: int, since: float) -> None:
        recovery = Recovery(what, events, time.monotonic() - since)
        self.outcome.recoveries.append(recovery)
        self.screen.log(f"{what}: caught up on {events:,} missed events in {recovery.seconds:.2f} s.")

    def settle(self) -> None:
        """Wait until the replicas converge, then until they have garbage-collected their tombstones."""
        began = time.monotonic()
        tokens = self.tokens(AIRPORTS)
        waits = [
            process.request("wait", tokens=tokens, timeout=CATCH_UP_TIMEOUT) for process in self.processes.values()
        ]
        for each in waits:
            self.wait(each, "the replicas to converge")
        self.outcome.settled = time.monotonic() - began
        end = began + GC_TIMEOUT
        while not self.is_quiet() and time.monotonic() < end:
            self.pause(POLL)

    def is_quiet(self) -> bool:
        """Return whether no tombstones are left and the digests agree. Nodes write by themselves to retire actors."""
        reports = self.report().values()
        return not any(report["dead"] for report in reports) and len({report["digest"] for report in reports}) == 1

    def report(self) -> dict[str, dict[str, Any]]:
        replies = {airport: process.request("report") for airport, process in self.processes.items()}
        self.outcome.reports = {airport: self.wait(reply, f"{airport}'s report") for airport, reply in replies.items()}
        return self.outcome.reports

    def compare(self) -> None:
        """Compare each replica's results with those computed from the file."""
        self.screen.log("Comparing every replica with the results computed from the file.")
        replies = {airport: process.request("answers") for airport, process in self.processes.items()}
        found = {airport: self.wait(reply, f"{airport}'s results")["answers"] for airport, reply in replies.items()}
        expected, self.outcome.facts = expect(records(self.file), self.rows)
        self.outcome.comparison = compare(expected, found)

    # -- helpers

    def allow(self, share: float) -> None:
        """Let every airport replay up to this share of its flights."""
        for airport, process in self.processes.items():
            if process.alive:
                process.request("limit", to=self.share(airport, share))

    def share(self, airport: str, share: float) -> int:
        """Return the number of flights in a fraction of an airport's total."""
        return round(self.counts[airport] * share)

    def tokens(self, airports: tuple[str, ...] | list[str]) -> list[str]:
        replies = [self.processes[airport].request("token") for airport in airports]
        return [str(self.wait(reply, "a token")["token"]) for reply in replies]

    def replayed(self) -> int:
        return sum(process.position for process in self.processes.values())

    def behind(self, airport: str) -> int:
        """Return the number of events that a replica lacks, based on the version vectors last reported."""
        mine = self.processes[airport].clock
        newest: dict[str, int] = {}
        for process in self.processes.values():
            for actor, seq in process.clock.items():
                newest[actor] = max(seq, newest.get(actor, 0))
        return sum(max(0, seq - mine.get(actor, 0)) for actor, seq in newest.items())

    def wait(self, future: Future[T], what: str) -> T:
        """Return a future's result, updating the screen while waiting."""
        self.wait_until(future.done, what)
        return future.result()

    def wait_until(self, condition: Callable[[], bool], what: str = "the replay") -> None:
        """Update the screen until the condition holds. Raises EnvironmentFault if a process exits or stalls."""
        self.last_change = time.monotonic()
        while not condition():
            self.pause(POLL)
            for airport, process in self.processes.items():
                if not process.alive and process.child is not None and airport not in self.down:
                    raise process.ended()
            if time.monotonic() - self.last_change > STALL_TIMEOUT:
                raise EnvironmentFault(f"No progress for {STALL_TIMEOUT:.0f} s while waiting for {what}.", changed="")

    def pause(self, seconds: float) -> None:
        airports = [
            AirportProgress(airport, process.position, self.counts[airport], self.behind(airport), self.notes[airport])
            for airport, process in self.processes.items()
        ]
        progress = [(each.position, each.behind) for each in airports]
        if progress != self.progress:
            self.progress, self.last_change = progress, time.monotonic()
        self.screen.show(airports)
        time.sleep(seconds)

    def close(self) -> None:
        """Stop the processes, then the proxies."""
        for process in self.processes.values():
            process.stop()
        deadline = time.monotonic() + STOP_TIMEOUT
        for process in self.processes.values():
            process.join(deadline)
        self.network.close()


def run(rows: int | None, keep: Path | None) -> int:
    """Run the demo and return the exit status: 0 if every replica matches the file, 1 if not, 130 if interrupted."""
    file = data_file()
    directory = prepare(rows, keep)
    screen = make_screen()
    status = 1
    try:
        with sigterm_as_interrupt(), screen:
            status = run_and_report(file, directory, rows, screen)
    except KeyboardInterrupt:
        status = 130
        screen.log("Interrupted; all processes have been stopped.")
    finally:
        if status == 0 and keep is None:
            shutil.rmtree(directory, ignore_errors=True)
        else:
            screen.log(f"The data is in {directory}")
    return status


def run_and_report(file: Path, directory: Path, rows: int | None, screen: Screen) -> int:
    """Run the scenario, print the report and return the exit status."""
    coordinator = Coordinator(file, directory, rows, screen)
    try:
        outcome = coordinator.run()
    finally:
        coordinator.close()
    screen.close()
    print_report(outcome)
    return 0 if outcome.equal else 1


def prepare(rows: int | None, keep: Path | None) -> Path:
    """Return the working directory: a new one, or that of an earlier run with the same number of rows."""
    if keep is None:
        return Path(tempfile.mkdtemp(prefix="crdtsync-demo-"))
    keep.mkdir(parents=True, exist_ok=True)
    note = keep / "demo.json"
    if not note.exists():
        if any(keep.iterdir()):
            raise Misuse(f"{keep} is not empty and holds no earlier demo.", hint="Choose another --keep.")
        note.write_bytes(msgspec.json.encode({"rows": rows}))
    earlier = msgspec.json.decode(note.read_bytes())
    if earlier != {"rows": rows}:
        raise Misuse(
            f"{keep} holds a demo of {earlier['rows'] or 'all'} rows.", hint="Use the same --rows, or another --keep."
        )
    return keep


@contextlib.contextmanager
def sigterm_as_interrupt() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that no worker process is left behind."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGTERM, lambda *_: os.kill(os.getpid(), signal.SIGINT))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
