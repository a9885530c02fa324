"""The workload runner. It alternates between the systems and takes each sample in its own process."""

from __future__ import annotations

import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec

import crdtsync
from crdtsync.devtools.bench import machine
from crdtsync.devtools.bench.adapters import adapter
from crdtsync.devtools.bench.drivers import driver
from crdtsync.devtools.bench.results import FAILED, Check, Measured, Run, Sample
from crdtsync.devtools.bench.sample import RunningCluster, Task, params_of
from crdtsync.devtools.bench.workload import Params, Workload
from crdtsync.errors import ConfigError, EnvironmentFault

SEED = 20_130_101
INTERRUPTED = "it was interrupted"
TIME_IS_UP = "the overall time limit was reached"
LOG_LINES = 15  # lines of output shown for a failed process
EXIT_WAIT = 3.0  # seconds for killed processes to disappear; one that nobody reaps never does
Progress = Callable[[str], None]


class Plan(msgspec.Struct, kw_only=True):
    """How a workload is run."""

    size: str = "default"
    params: Params
    systems: tuple[str, ...] = ()  # empty: all of the workload's systems
    repetitions: int = 5
    warm_up: int = 1
    budget: float = math.inf  # seconds; a repetition that the targets do not need begins only if it should end in time
    seed: int = SEED
    directory: Path | None = None  # where to put the stores; None: the temporary directory
    command: list[str] = []
    until: float | None = None  # time.monotonic() after which no sample begins
    running: RunningCluster | None = None


def run(workload: Workload, plan: Plan, progress: Progress) -> Run:
    """Run a workload, passing progress messages to `progress`. Raises ConfigError or ExtraMissing.

    Once a system's sample fails, that system is skipped. If the run is interrupted or out of time, the result holds the
    samples so far, and its `ended` field gives the reason.
    """
    units = driver(workload.driver).UNITS
    params_of(driver(workload.driver), plan.params)
    begin, started = time.perf_counter(), datetime.now(UTC)
    if plan.directory is not None:
        plan.directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="crdtsync-bench-", dir=plan.directory) as place:
        described = machine.describe(Path(place))
        systems, skipped = _systems(workload, plan, progress)
        ended = ""
        try:
            _take_samples(workload, plan, Path(place, "sample"), systems, skipped, progress)
        except KeyboardInterrupt:
            ended = INTERRUPTED
        except TimeoutError as late:
            ended = str(late)
        for name in [name for name, measured in systems.items() if not measured.samples]:
            skipped.setdefault(name, ended)
            del systems[name]
        described["load_after"] = os.getloadavg()[0]
    taken = max((len(measured.samples) for measured in systems.values()), default=0)
    return Run(
        workload=workload, size=plan.size, params=plan.params, seed=plan.seed, repetitions=taken,
        warm_up=plan.warm_up, started=started.isoformat(timespec="seconds"), seconds=time.perf_counter() - begin,
        command=plan.command, machine=described, versions=machine.versions(), commit=machine.commit(), units=units,
        systems=systems, skipped=skipped, ended=ended,
    )  # fmt: skip


def _take_samples(
    workload: Workload,
    plan: Plan,
    place: Path,
    systems: dict[str, Measured],
    skipped: dict[str, str],
    progress: Progress,
) -> None:
    """Sample each system once per repetition. Raises TimeoutError when the plan's deadline has passed."""
    begin, needed = time.monotonic(), max([1, *(target.repetitions for target in workload.targets)])
    for done, turn in enumerate(range(-plan.warm_up, plan.repetitions)):
        if turn >= needed and (time.monotonic() - begin) / done * (done + 1) > plan.budget:
            return
        for name, measured in systems.items():
            if name in skipped:
                continue
            if plan.until is not None and time.monotonic() >= plan.until:
                raise TimeoutError(TIME_IS_UP)
            try:
                sample = _sample(workload, plan, name, place, plan.seed + turn)
            except EnvironmentFault as fault:  # continue with the other systems
                skipped[name] = f"{FAILED}{fault.message}"
                progress(f"{workload.name}: {name}: {fault.message} {fault.hint}")
                continue
            if turn >= 0:
                measured.samples.append(sample)
            progress(_line(workload, name, turn, plan, sample))


def _systems(workload: Workload, plan: Plan, progress: Progress) -> tuple[dict[str, Measured], dict[str, str]]:
    """Return the systems that can be measured here, and the reason for skipping each of the others."""
    wanted = plan.systems or workload.systems
    for name in wanted:
        if name not in workload.systems:
            known = ", ".join(workload.systems)
            raise ConfigError(f"Workload {workload.name} has no system {name!r}; choose from {known}.")
    systems: dict[str, Measured] = {}
    skipped: dict[str, str] = {}
    for name in wanted:
        kind = adapter(name)
        reason = kind.missing()
        if reason:
            skipped[name] = reason
            progress(f"{workload.name}: {name} is skipped: {reason}")
        else:
            systems[name] = Measured(kind.title, kind.version(), kind.semantics, kind.durability, keeps=kind.keeps)
            if plan.running:  # the nodes' version and settings are the operator's
                systems[name].version, systems[name].durability = "unknown", "as the nodes are configured"
    return systems, skipped


def _sample(workload: Workload, plan: Plan, system: str, place: Path, seed: int) -> Sample:
    """Take one sample and, if it asks for that, verify its data in a fresh process after the kill."""
    task = Task(workload.driver, system, plan.params, str(place), seed, running=plan.running)
    try:
        sample = process(task, workload.timeout)
        if sample.expected is not None:
            after = msgspec.structs.replace(task, expected=sample.expected)
            sample.checks += process(after, workload.timeout).checks
    finally:
        shutil.rmtree(place, ignore_errors=True)
    return sample


def process(task: Task, timeout: float) -> Sample:
    """Run one task in a process with its own session, so that all its children can be killed with it."""
    here = os.pathsep.join(filter(None, [str(Path(crdtsync.__file__).parent.parent), os.environ.get("PYTHONPATH", "")]))
    # -P keeps the current directory off the import path.
    command = [sys.executable, "-P", "-m", "crdtsync.devtools.bench.sample_process"]
    pipe, environment = subprocess.PIPE, {**os.environ, "PYTHONPATH": here, "PYTHONHASHSEED": "0"}
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, start_new_session=True
    ) as running:
        try:
            out, stderr = running.communicate(msgspec.json.encode(task), timeout)
        except subprocess.TimeoutExpired as late:
            text = f"{task.driver} on {task.system} took more than {timeout:g} s."
            raise EnvironmentFault(text, changed="") from late
        finally:
            _end_group(running)
    lines = out.splitlines()
    if not lines:
        log = stderr.decode(errors="replace").splitlines()[-LOG_LINES:]
        print(*log, sep="\n", file=sys.stderr)
        text = f"{task.driver} on {task.system} ended with status {running.returncode}."
        raise EnvironmentFault(text, hint=log[-1] if log else "", changed="")
    return msgspec.json.decode(lines[-1], type=Sample)


def _end_group(leader: subprocess.Popen[bytes]) -> None:
    """Kill a sample's processes and wait until they are gone, so that they do not slow down the next sample."""
    deadline = time.monotonic() + EXIT_WAIT
    with suppress(ProcessLookupError):  # all have exited
        while time.monotonic() < deadline:
            os.killpg(leader.pid, signal.SIGKILL)
            leader.wait()
            time.sleep(0.01)


def _line(workload: Workload, system: str, turn: int, plan: Plan, sample: Sample) -> str:
    at = "warm-up" if turn < 0 else f"{turn + 1}/{plan.repetitions}"
    shown = ", ".join(f"{name} {value:,.4g}" for name, value in list(sample.figures.items())[:3])
    wrong = [f"; WRONG: {failed(check)}" for check in sample.checks if not check.ok]
    late = [f"; INVALID: {fault}" for fault in sample.faults]
    return f"{workload.name}: {system} {at}: {shown}{''.join(wrong)}{''.join(late)}"


def failed(check: Check) -> str:
    """Describe a failed check."""
    return f"{check.what} ({check.detail})" if check.detail else check.what
