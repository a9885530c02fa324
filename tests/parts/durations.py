"""The stored durations.  A file has a line for each test: processor seconds, elapsed seconds, and the test's id."""

from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

FOLDER = Path(__file__).with_name("durations")
CORES, WORKERS = 2, 4  # of the machine that the limits are for, and of a run of long tests
OWN_LINE_MIN = 0.1  # processor seconds.  The cheaper tests of a file share a line, with the file's path as its id


class Duration(NamedTuple):
    test: str
    processor: float  # includes the test's servers and other child processes
    elapsed: float


def load(name):
    """Return the durations in the file of a make target, such as "long-hub", in the order of their ids."""
    path = FOLDER / f"{name}.txt"
    lines = path.read_text().splitlines() if path.exists() else []
    fields = (line.split(maxsplit=2) for line in lines)
    return sorted(Duration(test, float(processor), float(elapsed)) for processor, elapsed, test in fields)


def store(path, durations):
    by_line = defaultdict(list)
    for each in durations:
        by_line[each.test if each.processor >= OWN_LINE_MIN else each.test.partition("::")[0]].append(each)
    lines = [
        f"{sum(each.processor for each in group):6.1f} {sum(each.elapsed for each in group):6.1f} {test}\n"
        for test, group in sorted(by_line.items())
    ]
    path.write_text("".join(lines))


def seconds_for(durations):
    """Return how long these tests take together.  Either the cores or the workers are the bottleneck."""
    return max(sum(each.processor for each in durations) / CORES, sum(each.elapsed for each in durations) / WORKERS)
