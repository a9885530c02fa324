"""The history by minute, the report, and the export to Prometheus."""

import math
import random
from datetime import UTC, date, datetime

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.operations.report import report
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import COPIED
from crdtsync.hub.store.logs import metrics
from crdtsync.hub.store.logs.histogram import BOUNDS, NARROW, Histogram
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.web.metrics import MetricsServer
from tests.hub.helpers import until
from tests.hub.test_sync import start
from tests.web.reading import Scrape

NOON = datetime(2999, 3, 2, 12, tzinfo=UTC).timestamp()  # in the future, where retention does not reach


def test_minutes_add_up_over_nodes_and_restarts(hub):
    store, one, other = hub("").pipeline.state, Stats(), Stats()
    first, second = metrics.Recorder(store, one), metrics.Recorder(store, other)
    one.count("f", "out", "delivered", 50)
    first.record(NOON - 86_400)
    for second_of_minute in (1, 2):
        one.count("f", "out", "delivered", 45)
        one.latency("f", "total", [0.004], 45)
        first.record(NOON + second_of_minute)
    other.count("f", "out", "delivered", 9)
    other.count("f", "out", "dead")
    other.count("f", "out", "retried", 7)
    other.latency("f", "total", [1.5], 10)
    other.conflict("product", "manual")
    second.record(NOON + 59)
    second.record(NOON + 60)
    now, yesterday = views.sync_metrics(store)
    assert (now["minute"], now["count"], now["errors"], now["retries"]) == ("2999-03-02T12:00:00.000Z", 100, 1, 7)
    assert 2 < now["p50_ms"] <= 5 and 1000 < now["p95_ms"] <= 2000
    assert (yesterday["count"], yesterday["p50_ms"]) == (50, None)
    assert list(views.sync_metrics(store, since=NOON)) == [now]
    found = report(store, date(2999, 3, 2), days=3)
    assert [(day["written"], day["change"]) for day in found["trend"]] == [(0, None), (50, None), (99, 0.98)]
    assert (found["success_rate"], found["conflicts"], found["flows"][0]["count"]) == (pytest.approx(0.99), 1, 100)


def test_a_percentile_is_close_to_the_measured_latency_of_its_rank():
    assert set(BOUNDS) < set(NARROW)
    draw = random.Random(1)
    for size in [1, 2, 20, 300] * 50:
        values, histogram = sorted(10 ** draw.uniform(-3.9, 7) for _ in range(size)), Histogram()
        histogram.observe(values)
        for share in (0.5, 0.95, 0.99):
            assert histogram.percentile(share) == pytest.approx(values[math.ceil(share * size) - 1], rel=0.07)


@pytest.mark.parametrize("seconds", [0.3, 11, 64, 301, 86_400])
def test_the_report_has_the_latency_that_was_measured_also_by_an_earlier_release(hub, seconds):
    store, stats = hub("").pipeline.state, Stats()
    stats.count("f", "out", "delivered")
    stats.latency("f", "total", [seconds])
    metrics.Recorder(store, stats).record(NOON)
    wide = [[["f", "total"], stats.totals().latencies["f", "total"].counts, seconds]]
    day_before = metrics.LAST_MINUTE - int(NOON - 86_400) // 60
    store.logs.put(f"{state.WIDE_METRICS}{day_before:08x}/run", [[[["f", "out", "delivered"], 1]], [], wide])
    trend = report(store, date(2999, 3, 2), days=2)["trend"]
    reported = [day[name] for day in trend for name in ("p50_ms", "p99_ms")]
    assert reported == pytest.approx([1000 * seconds] * 4, rel=0.07)


@pytest.mark.long
@pytest.mark.threads
def test_a_scrape_has_throughput_latency_and_the_breaker(hub, systems):
    running, cache = start(hub, systems), {"flow": "cache.product", "direction": "out"}
    with MetricsServer(running.node, "127.0.0.1:0") as server:
        server.add_hub(running)
        scrape = Scrape(server)
        assert scrape("crdtsync_hub_events_total", outcome="delivered", **cache) == len(systems["cache"].writes)
        assert scrape("crdtsync_hub_events_total", outcome="dead", **cache) == 0
        assert scrape("crdtsync_hub_conflicts_total", entity="product", kind="manual") == 0
        latencies = {"flow": "cache.product", "stage": "total", "tier": "critical"}
        assert not scrape.has("crdtsync_hub_latency_seconds_count", **latencies)  # a first copy has no latency
        until(lambda: running.pipeline.state.rows.get(f"{COPIED}cache.product"), 10)
        systems["erp"].put("A", "products", name="Blue kettle")
        until(lambda: Scrape(server).has("crdtsync_hub_latency_seconds_count", **latencies), 10)
        assert Scrape(server)("crdtsync_hub_latency_seconds_count", **latencies) >= 1
        assert (scrape("crdtsync_hub_healthy"), scrape("crdtsync_hub_inbox_events", system="shop")) == (1, 0)
        systems["cache"].down = True
        systems["erp"].put("A", "products", name="Red kettle")
        until(lambda: Scrape(server)("crdtsync_hub_flow_failing", **cache) == 1, 10)
        scrape = Scrape(server)
        assert (scrape("crdtsync_hub_lag_changes", **cache), scrape("crdtsync_hub_healthy")) == (1, 0)
        assert scrape("crdtsync_hub_freshness_seconds", **cache) > 0 and scrape.has(
            "crdtsync_hub_breaker_open", **cache
        )
    running.stop()
    assert sum(row["count"] for row in views.sync_metrics(running.pipeline.state, system="cache")) >= 1


def test_latencies_count_in_the_first_bucket_that_holds_them():
    stats = Stats()
    stats.latency("flow", "total", [0.002, 5000, -1, 0.001, 0.0011, 3600, 4000], 2)
    stats.latency("flow", "total", [])
    histogram = stats.totals().latencies["flow", "total"]
    assert histogram.counts == [4, 4, *[0] * 17, 2, 4]
    assert round(histogram.total, 4) == 25200.0082
