"""The process of one sample. It reads a Task from standard input and writes the Sample as its last line.

A separate process inherits no memory, caches or threads from earlier samples, and excludes the harness's own work.
"""

from __future__ import annotations

import os
import resource
import signal
import sys
import time
from pathlib import Path

import msgspec

from crdtsync.devtools.bench.drivers import driver
from crdtsync.devtools.bench.results import Sample
from crdtsync.devtools.bench.sample import Task, params_of


def main() -> None:
    """Take one sample, or verify the data that one left."""
    out = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # keep stray output out of the result
    task = msgspec.json.decode(sys.stdin.buffer.read(), type=Task)
    Path(task.directory).mkdir(parents=True, exist_ok=True)
    module = driver(task.driver)
    params = params_of(module, task.params)
    if task.expected is None:
        load, begun = os.getloadavg()[0], time.perf_counter()
        sample = module.measure(task, params)
        used = resource.getrusage(resource.RUSAGE_SELF)
        sample.load, sample.seconds = load, time.perf_counter() - begun
        sample.cpu_seconds = used.ru_utime + used.ru_stime
    else:
        sample = Sample({}, module.verify(task, params))
    out.write(msgspec.json.encode(sample) + b"\n")
    out.flush()
    if sample.expected is not None:
        os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main()
