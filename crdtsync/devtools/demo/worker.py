"""One airport's process: a node and its replay, controlled by the coordinator through standard input and output.

The protocol is JSON lines. The first input line is the `Task`. Each later one is a request ``{"id", "do", ...}``,
answered by ``{"reply": id, ...}`` or ``{"reply": id, "error"}``. The worker also sends ``{"ready": address,
"position"}`` once, and ``{"position", "clock"}`` a few times a second. It exits at the end of standard input.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

import msgspec
import psutil

import crdtsync
from crdtsync.devtools.demo.flights import flights_of
from crdtsync.devtools.demo.process import Task
from crdtsync.devtools.demo.replay import Replay, position
from crdtsync.devtools.demo.replica_values import read_sections
from crdtsync.node import Node

PROGRESS_INTERVAL = 0.25  # seconds between progress messages


class Worker:
    """Replays flights in the main thread and handles requests in other threads."""

    def __init__(self, task: Task, lines: BinaryIO, out: BinaryIO) -> None:
        self.task = task
        self.lines, self.out = lines, out
        self.writing = threading.Lock()
        self.changed = threading.Condition()
        self.limit = 0  # the replay pauses after this many flights, until the limit is raised
        self.stopping = False
        self.node = crdtsync.open(
            task.directory,
            listen="127.0.0.1:0",
            advertise=task.advertise,
            connect_proxy=task.connect_proxy,
            join=task.join,
        )
        self.position = position(self.node, task.airport)

    def run(self) -> None:
        """Replay flights until stopped."""
        self.send(ready=self.node.address, position=self.position)
        for job in (self.listen, self.report_progress):
            threading.Thread(target=job, name=job.__name__, daemon=True).start()
        flights = flights_of(self.task.airport, Path(self.task.file), self.task.count)
        replay = Replay(self.node, self.task.airport, flights)
        while self.wait_for_work():
            for _ in range(min(self.limit, len(flights)) - replay.position):
                replay.step()
                self.position = replay.position
                if self.stopping:
                    break
        self.node.close()

    def wait_for_work(self) -> bool:
        """Wait until the replay may continue. Return False if the worker is stopping."""
        with self.changed:
            self.changed.wait_for(lambda: self.stopping or self.position < min(self.limit, self.task.count))
        return not self.stopping

    def stop(self, *_: object) -> None:
        with self.changed:
            self.stopping = True
            self.changed.notify_all()

    def listen(self) -> None:
        """Handle requests until standard input ends."""
        for line in self.lines:
            request = msgspec.json.decode(line)
            threading.Thread(target=self.reply, args=(request,), name=request["do"], daemon=True).start()
        self.stop()

    def reply(self, request: dict[str, Any]) -> None:
        do: Callable[..., dict[str, Any]] = getattr(self, f"do_{request['do']}")
        number = request["id"]
        try:
            arguments = {name: value for name, value in request.items() if name not in ("id", "do")}
            self.send(reply=number, **do(**arguments))
        except Exception as error:  # the coordinator is waiting for a reply, whatever the error
            self.send(reply=number, error=f"{type(error).__name__}: {error}")

    def send(self, **message: Any) -> None:
        """Write one line. A broken pipe means that the coordinator has gone, so stop."""
        with self.writing:
            try:
                self.out.write(msgspec.json.encode(message) + b"\n")
                self.out.flush()
            except BrokenPipeError:
                self.stopping = True

    def report_progress(self) -> None:
        pause = threading.Event()
        while not self.stopping:
            self.send(position=self.position, clock=clock_of(self.node))
            pause.wait(PROGRESS_INTERVAL)

    # -- requests

    def do_limit(self, to: int) -> dict[str, Any]:
        with self.changed:
            self.limit = to
            self.changed.notify_all()
        return {}

    def do_token(self) -> dict[str, Any]:
        return {"token": self.node.token()}

    def do_wait(self, tokens: list[str], timeout: float) -> dict[str, Any]:
        for token in tokens:
            self.node.wait_for(token, timeout=timeout)
        return {}

    def do_report(self) -> dict[str, Any]:
        status = self.node.status()
        waiting = sum(bucket["rows_waiting"] for bucket in status["collection"].values())
        return {
            "digest": self.node.digest(),
            "dead": max(waiting, status["storage"]["dead_rows"]),
            "bytes_sent": status["counters"].get("bytes_sent", 0),
            "rows_sent": status["counters"].get("rows_sent", 0),
            "memory": memory(),
        }

    def do_answers(self) -> dict[str, Any]:
        return {"answers": read_sections(self.node)}


def clock_of(node: Node) -> dict[str, int]:
    """Return the node's version vector with string keys, as JSON requires."""
    return {str(actor): seq for actor, seq in node.clock().items()}


def memory() -> int:
    """Return the process's resident memory in bytes."""
    return int(psutil.Process().memory_info().rss)


def main() -> None:
    """Run one worker. Only the coordinator starts this."""
    lines, out = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # send stray prints to the log, to keep the JSON stream intact
    task = msgspec.json.decode(lines.readline(), type=Task)
    worker = Worker(task, lines, out)
    signal.signal(signal.SIGTERM, worker.stop)
    worker.run()


if __name__ == "__main__":
    main()
