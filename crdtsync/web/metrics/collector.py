"""A prometheus_client collector that turns one status snapshot per scrape into metric families."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from crdtsync import __version__
from crdtsync.node.node import Node
from crdtsync.web.metrics import definitions
from crdtsync.web.metrics.samples import Status

STATUS_TIMEOUT = 2.0  # seconds to wait for the replication status; scrapes time out after 10 s by default


class NodeCollector(Collector):
    """All metrics of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def describe(self) -> list[Metric]:
        """Describe nothing in advance, because a node that is still opening has no status."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Yield the node's metrics. Raises Closed or WaitTimeout."""
        ready = self._node.health().ready
        yield from families(self._node.status(STATUS_TIMEOUT) | {"version": __version__, "ready": ready})


def families(status: Status) -> Iterator[Metric]:
    """Yield the metric families of one snapshot, omitting those without samples."""
    yield from simple_families(definitions.METRICS, status)
    for histogram in definitions.HISTOGRAMS:
        yield _histogram(histogram, status["storage"][histogram.field])


def simple_families(metrics: Iterable[definitions.Metric], status: Status) -> Iterator[Metric]:
    """Yield the counters and gauges that have samples."""
    for metric in metrics:
        kind = CounterMetricFamily if metric.kind == definitions.COUNTER else GaugeMetricFamily
        family = kind(metric.name.removesuffix("_total"), metric.text, labels=metric.labels)
        for labels, value in metric.read(status):
            family.add_metric(labels, value)
        if family.samples:
            yield family


def _histogram(histogram: definitions.Histogram, timing: dict[str, Any]) -> HistogramMetricFamily:
    buckets = [*timing["buckets"].items(), ("+Inf", timing["count"])]
    family = HistogramMetricFamily(histogram.name, histogram.text)
    family.add_metric((), buckets=buckets, sum_value=timing["seconds"])
    return family
