"""Instructions per call of the hottest kernels and writes, counted by valgrind and independent of machine load.

    python -m benchmarks.micro.instructions            # measure and compare with the baseline
    python -m benchmarks.micro.instructions --write    # update the baseline after an intended change

A baseline in instructions.json applies to one combination of Python, Cython minor version, compiler and processor
architecture. An increase of over 10 % is a regression. Counts of one build vary by less than 1 %, because the node's
timers and threads are kept out of the counted calls.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from crdtsync import Node

KERNELS = (
    "cell_add", "presence_add", "latest_set", "row_join", "row_context", "row_covered", "rows_pack",
    "rows_unpack", "rows_digest", "part_check", "part_rows", "rows_merge",
)  # fmt: skip
MAKE = "fast_handle.decorate.make"
# The compiled code behind a counter increment, a register write, a set addition and the creation of a handle.
WRITES = ("GCounterBase.increment", "fast_set.decorate.set", "HandleState._add", MAKE)
RECORDS = ("FastRecords.update.update", "fast_key.get")  # writing a new record of ten fields, and reading it
HOTTEST = (*KERNELS, *WRITES, *RECORDS)
BASELINE = Path(__file__).with_suffix(".json")
ROOT = Path(__file__).parent.parent.parent
CALLS = 300  # calls of single-row kernels
COLUMN_CALLS = 3  # calls of kernels on a thousand rows
BAND = 0.10  # share by which a count may rise
MAP_BYTES = 1 << 28  # valgrind has no room for the usual map of the row table
NEVER = 3600.0  # seconds: longer than any run
LINE = re.compile(r"^\s*([\d,]+) .*:__pyx_pw_\w*?_native_\d+(\w+?)(?:'\d+)? \[", re.MULTILINE)


def calls(name: str) -> int:
    """Return how often a kernel is called during counting."""
    return COLUMN_CALLS if name.startswith(("rows_", "part_")) else 3 * CALLS if name == MAKE else CALLS


def call_all() -> None:
    """Make all counted calls. This runs under valgrind."""
    import crdtsync
    from benchmarks.micro.kernels import column_cases, single_cases
    from crdtsync import _native

    gc.disable()  # which call triggers a collection depends on all earlier allocations
    sys.setswitchinterval(NEVER)  # no other thread runs between two calls, so none holds a lock or has to be woken
    cases = {**column_cases(_native), **single_cases(_native)}
    # After a checkpoint, every write of a new key also searches the row table, which costs about a third more.
    settings = {"map_bytes": MAP_BYTES, "checkpoint_interval": NEVER}
    with tempfile.TemporaryDirectory() as place, crdtsync.open(Path(place, "node"), **settings) as node:
        node.pncounter("first").increment()  # creates the bucket, which costs more than all the counted steps
        node.sync()
        switch("on")
        for name in KERNELS:
            kernel, arguments = getattr(_native, name), cases[name]
            for _ in range(calls(name)):
                kernel(*arguments)
        write_all(node)
        switch("off")


def write_all(node: Node) -> None:
    """Make the counted writes: a hot counter, and new keys, elements and records."""
    step = node.pncounter("hot").increment
    for _ in range(CALLS):
        step()
    record = {f"field{number}": "x" * 100 for number in range(10)}
    for number in range(CALLS):
        node.lwwregister(f"object:{number}").set(number)
        node.orset("elements").add(number)
        node.map(f"record:{number}").update(record)
        node.get(f"record:{number}")


def switch(what: str) -> None:
    """Turn callgrind's instrumentation "on" or "off". Counting everything that Python does would take a minute."""
    done = subprocess.Popen(["vgdb", f"--pid={os.getpid()}", "instrumentation", what], stdout=subprocess.DEVNULL)
    while done.poll() is None:  # busy-wait: valgrind handles vgdb requests only while the program runs
        pass
    if done.returncode:
        raise SystemExit("vgdb failed.")


def missing() -> str:
    """Return why instructions cannot be counted here, or "" if they can."""
    for program in ("valgrind", "callgrind_annotate", "vgdb"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    return ""


def count() -> dict[str, int]:
    """Return the inclusive instruction count per call of each kernel."""
    with tempfile.TemporaryDirectory() as place:
        out = Path(place, "callgrind.out")
        program = [sys.executable, "-m", "benchmarks.micro.instructions", "--call"]
        run(["valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={out}", *program])
        text = run(["callgrind_annotate", "--inclusive=yes", "--threshold=100", "--auto=no", str(out)])
    # A method's symbol has its class and a number before its name: HandleState_5_set.
    found = {re.sub(r"_\d+", ".", name): int(total.replace(",", "")) for total, name in LINE.findall(text)}
    lost = [name for name in HOTTEST if name not in found]
    if lost:
        raise SystemExit(f"callgrind reported no counts for {', '.join(lost)}: were the kernels stripped?")
    return {name: found[name] // calls(name) for name in HOTTEST}


def run(command: Sequence[str]) -> str:
    """Run a program in the repository root and return its output. Raises SystemExit with its errors if it fails."""
    environment = {**os.environ, "PYTHONHASHSEED": "0", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"{command[0]} failed:\n{done.stderr[-2000:]}")
    return done.stdout


def build() -> str:
    """Describe the toolchain and architecture that the counts depend on."""
    compiler = subprocess.run(["cc", "-dumpfullversion"], capture_output=True, text=True).stdout.strip()
    made_by = f"Cython {metadata.version('Cython').rpartition('.')[0]}, cc {compiler}"
    return f"Python {platform.python_version()}, {made_by}, {platform.machine()}"


def baseline(where: str) -> dict[str, int]:
    """Return the baseline counts of a build, or {} if it has none."""
    counts: dict[str, int] = json.loads(BASELINE.read_text()).get(where, {}) if BASELINE.exists() else {}
    return counts


def regressions(before: dict[str, int], after: dict[str, int]) -> list[str]:
    """Return a message for each kernel that exceeds its baseline by more than BAND."""
    return [
        f"{name}: {after[name]:,} instructions per call, baseline {before[name]:,}"
        for name in HOTTEST
        if name in before and after[name] > before[name] * (1 + BAND)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true", help="save the counts as the baseline")
    parser.add_argument("--call", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.call:
        call_all()
        return
    if missing():
        raise SystemExit(f"Cannot count instructions: {missing()}.")
    where, found = build(), count()
    before = baseline(where)
    print(where)
    for name in HOTTEST:
        ratio = f"{found[name] / before[name]:.3f} of baseline" if name in before else ""
        print(f"{name:<26} {found[name]:>12,} {ratio}")
    if options.write:
        baselines = json.loads(BASELINE.read_text()) if BASELINE.exists() else {}
        BASELINE.write_text(json.dumps({**baselines, where: found}, indent=1, sort_keys=True) + "\n")
    elif worse := regressions(before, found):
        raise SystemExit("\n".join(worse))


if __name__ == "__main__":
    main()
