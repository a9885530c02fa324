"""A cluster in which every member writes to the same keys at full speed, until all have converged.

The timed part begins when the members are connected and have generated their writes. It ends when each has the writes
of all others. Afterwards every value is checked at every member, and single writes are timed in the quiet cluster.
"""

from __future__ import annotations

import re
import secrets
import time
from contextlib import closing
from typing import Annotated, Literal

import msgspec
from msgspec.structs import replace

from crdtsync.devtools.bench import histograms
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.clusters import Cluster
from crdtsync.devtools.bench.cluster.running import PREFIX
from crdtsync.devtools.bench.cluster.writes import Load, checks
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

NODES_MAX = 32
TYPES = {"gcounter": "G-counters", "pncounter": "PN-counters", "orset": "OR-sets", "lwwregister": "LWW registers"}
FIGURES = {
    "cpu_rate": Unit("1/s", True, "converged writes per second of processor time of all members", over="nodes"),
    "rate": Unit("1/s", True, "converged writes per second", over="nodes"),
    "wire_bytes": Unit("B", what="bytes between the members per write", over="nodes"),
    "lag": Unit("ms", what="from the last write of the load until every member has all writes", over="nodes"),
    "delay_p50": Unit("ms", what="until a single write is visible at every node, median", over="nodes"),
    "delay_p95": Unit("ms", what="until a single write is visible at every node, p95", over="nodes"),
}
UNITS = FIGURES | {
    f"{kind}_{name}": replace(unit, what=f"{title}: {unit.what}")
    for kind, title in TYPES.items()
    for name, unit in FIGURES.items()
}
Count = Annotated[int, msgspec.Meta(ge=1)]


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """Each of `nodes` members makes `writes` writes to `keys` keys, and then `probes` single writes are timed.

    `nodes` is a number, or a range such as "1-5". `skew` is the exponent of a zipfian distribution, and 0 is uniform.
    If `type` is "all", each type is measured in a new cluster, and its figures are named TYPE_FIGURE.
    """

    nodes: str
    type: Literal["gcounter", "pncounter", "orset", "lwwregister", "all"]
    writes: Count
    keys: Count
    skew: Annotated[float, msgspec.Meta(ge=0, le=10)]
    probes: Count

    def __post_init__(self) -> None:
        node_counts(self.nodes)


def node_counts(text: str) -> range:
    """Parse a number of nodes or a range of them. Raises ValueError."""
    if match := re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", text):
        first, last = int(match[1]), int(match[2] or match[1])
        if 1 <= first <= last <= NODES_MAX:
            return range(first, last + 1)
    raise ValueError(f"nodes is {text!r}; it must be a number from 1 to {NODES_MAX}, or a range such as 1-5")


def measure(task: Task, params: Params) -> Sample:
    """Take one sample, of one type or of each type in turn."""
    if params.type != "all":
        return _measure_type(task, params)
    total = Sample({}, [])
    for kind, title in TYPES.items():
        sample = _measure_type(task, replace(params, type=kind))
        total.figures |= {f"{kind}_{name}": value for name, value in sample.figures.items()}
        total.histograms |= {f"{kind}_{name}": packed for name, packed in sample.histograms.items()}
        total.checks += [replace(check, what=f"{title}: {check.what}") for check in sample.checks]
    return total


def _measure_type(task: Task, params: Params) -> Sample:
    """Measure one type. With a range of nodes, it measures a new cluster of each size."""
    samples = {count: _measure_cluster(task, params, count) for count in node_counts(params.nodes)}
    if len(samples) == 1:
        return samples.popitem()[1]
    figures = {f"{name}@{count}": value for count, each in samples.items() for name, value in each.figures.items()}
    return Sample(figures, [check for each in samples.values() for check in each.checks])


def _measure_cluster(task: Task, params: Params, count: int) -> Sample:
    prefix = f"{PREFIX}{secrets.token_hex(4)}:" if task.running else ""  # the samples share a running cluster's bucket
    load = Load(params.type, params.writes, params.keys, params.skew, task.seed, prefix)
    with closing(open_adapter(task.system, task.place / f"{params.type}-{count}")) as cluster:
        if task.running:
            cluster.attach(task.running, load)
        else:
            cluster.start(count, load)
        cluster.prepare()
        sample = Sample(_time_writes(cluster, load), checks(load, cluster.ask_all("values")))
        if count > 1 and (delays := cluster.delays(params.probes)) is not None:
            _add_delays(sample, delays, params.probes)
    return sample


def _time_writes(cluster: Cluster, load: Load) -> dict[str, float]:
    """Run the load, and return the figures that the cluster can give."""
    writes = load.writes * len(cluster.members)
    sent_before, cpu_before = cluster.bytes_sent(), cluster.total("cpu_seconds")
    began = time.perf_counter()
    cluster.write(load)
    written = time.perf_counter()
    cluster.converge()
    converged = time.perf_counter()
    cpu, sent = cluster.total("cpu_seconds"), cluster.bytes_sent()
    figures = {} if cpu is None else {"cpu_rate": writes / (cpu - cpu_before)}
    figures["rate"] = writes / (converged - began)
    if len(cluster.members) > 1:
        if sent is not None and sent_before is not None:
            figures["wire_bytes"] = (sent - sent_before) / writes
        figures["lag"] = (converged - written) * 1000
    return figures


def _add_delays(sample: Sample, delays: list[int], probes: int) -> None:
    histogram = histograms.of(delays)
    sample.figures |= {name: ms for name, ms in histograms.percentiles(histogram, "delay").items() if name in FIGURES}
    sample.histograms["delay"] = histograms.packed(histogram)
    sample.checks.append(Check("every probe was seen", len(delays) == probes, f"{len(delays)} of {probes}"))


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the cluster was closed."""
    return []
