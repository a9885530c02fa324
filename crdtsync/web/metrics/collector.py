"""The bridge to prometheus_client: at each scrape, one snapshot of a node, turned into families of samples."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from crdtsync import __version__
from crdtsync.node.node import Node
from crdtsync.web.metrics import definitions
from crdtsync.web.metrics.samples import Status

STATUS_TIMEOUT = 2.0  # s that replication has for its figures: scrapes give up after 10 s by default


class NodeCollector(Collector):
    """All metrics of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def describe(self) -> list[Metric]:
        """Nothing in advance: a node that is still opening has no figures."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Raises Closed, WaitTimeout."""
        ready = self._node.health().ready
        yield from families(self._node.status(STATUS_TIMEOUT) | {"version": __version__, "ready": ready})


def families(status: Status) -> Iterator[Metric]:
    """The families that one snapshot makes; one without a sample is left out."""
    yield from simple_families(definitions.METRICS, status)
    for times in definitions.HISTOGRAMS:
        yield _histogram(times, status["storage"][times.field])


def simple_families(metrics: Iterable[definitions.Metric], status: Status) -> Iterator[Metric]:
    """Counters and gauges."""
    for metric in metrics:
        kind = CounterMetricFamily if metric.kind == definitions.COUNTER else GaugeMetricFamily
        family = kind(metric.name.removesuffix("_total"), metric.text, labels=metric.labels)
        for labels, value in metric.read(status):
            family.add_metric(labels, value)
        if family.samples:
            yield family


def _histogram(times: definitions.Times, shown: dict[str, Any]) -> HistogramMetricFamily:
    buckets = [*shown["buckets"].items(), ("+Inf", shown["count"])]
    family = HistogramMetricFamily(times.name, times.text)
    family.add_metric((), buckets=buckets, sum_value=shown["seconds"])
    return family
