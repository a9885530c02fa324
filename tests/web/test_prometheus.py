"""Tests with real Prometheus tools: promtool checks the alerts and metrics, and a server scrapes a node."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.web.metrics import MetricsServer
from tests.deploy.servers import ADVICE, Prometheus
from tests.hub.servers import program
from tests.system.integration.waiting import until
from tests.web.reading import get

ROOT = Path(__file__).parents[2]
RULES = ROOT / "deploy/alerts.rules.yml"
TESTS = Path(__file__).with_name("alerts.test.yml")
DAILY_TESTS = TESTS.with_name("daily-alerts.test.yml")


def tool(name: str) -> str:
    return str(program(name, advice=ADVICE))


def promtool(*arguments: str, stdin: str = "") -> str:
    done = subprocess.run(
        [tool("promtool"), *arguments], input=stdin, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_alert_rules_are_well_formed() -> None:
    assert "SUCCESS" in promtool("check", "rules", str(RULES))


@pytest.mark.long
def test_alerts_fire_when_they_should() -> None:
    assert "SUCCESS" in promtool("test", "rules", str(TESTS), str(DAILY_TESTS))


@pytest.mark.long
def test_alert_tests_fail_on_a_weakened_rule(tmp_path: Path) -> None:
    weakened = RULES.read_text().replace("> 3600", "> 360000")
    (tmp_path / "blunt.yml").write_text(weakened)
    tests = TESTS.read_text().replace("../../deploy/alerts.rules.yml", "blunt.yml")
    (tmp_path / "test.yml").write_text(tests)
    done = subprocess.run(
        [tool("promtool"), "test", "rules", str(tmp_path / "test.yml")], capture_output=True, text=True, timeout=60
    )
    assert done.returncode != 0 and "CrdtsyncCollectionBlocked" in done.stdout + done.stderr


def test_every_alert_has_a_firing_and_a_non_firing_case() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())
    cases = re.findall(r"alertname: (\w+)(\n\s+exp_alerts:|\})", TESTS.read_text() + DAILY_TESTS.read_text())
    assert len(alerts) == len(set(alerts)) > 20
    assert {name for name, expected in cases if expected != "}"} == set(alerts)
    assert {name for name, expected in cases if expected == "}"} == set(alerts)


def test_alerts_use_only_documented_metrics() -> None:
    names = set(re.findall(r"\bcrdtsync_\w+", RULES.read_text()))
    known = set(re.findall(r"`(crdtsync_\w+)`", (ROOT / "docs/reference/metrics.md").read_text()))
    assert {name.removesuffix("_bucket") for name in names} <= known


@pytest.fixture
def server(tmp_path: Path) -> Iterator[MetricsServer]:
    """Serve the metrics of a node that has a peer, some writes and one rejected operation."""
    with (
        crdtsync.open(tmp_path / "a", name="a", listen="127.0.0.1:0") as node,
        crdtsync.open(tmp_path / "b", name="b", listen="127.0.0.1:0", join=[node.address]) as peer,
        MetricsServer(node, "127.0.0.1:0") as server,
    ):
        generate_activity(node)
        peer.wait_for(node.token(), timeout=20)
        yield server


def generate_activity(node: Node) -> None:
    node.orset("s").update(range(100))
    with pytest.raises(crdtsync.errors.NegativeStep):
        node.gcounter("n").increment(-1)
    node.sync()


def test_metrics_follow_prometheus_conventions(server: MetricsServer) -> None:
    promtool("check", "metrics", stdin=get(server, "/metrics")[2])


@pytest.mark.long
def test_a_prometheus_scrapes_a_node(server: MetricsServer) -> None:
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "scrape_configs": [{"job_name": "crdtsync", "static_configs": [{"targets": [server.address]}]}],
        "rule_files": [str(RULES)],
    }
    with Prometheus(config) as prometheus:
        until(lambda: prometheus.value("crdtsync_node_ready") == 1, 60)
        until(lambda: prometheus.value('crdtsync_peer_lag_events{peer="b"}') == 0, 30)
        assert prometheus.value('up{job="crdtsync"}') == 1
        assert prometheus.value('crdtsync_bucket_events{bucket="default"}') == 100
        assert prometheus.value('crdtsync_refusals_total{error="negative_step"}') == 1
        assert prometheus.value('crdtsync_peer_up{peer="b"}') == 1
        median = prometheus.value("histogram_quantile(0.5, crdtsync_journal_sync_seconds_bucket)")
        assert median is not None and 0 < median < 10
        (target,) = prometheus.api("targets")["activeTargets"]
        assert (target["health"], target["lastError"]) == ("up", "")
        until(lambda: all(rule["health"] == "ok" for rule in prometheus.api("rules")["groups"][0]["rules"]), 30)
        firing = {alert["labels"]["alertname"] for alert in prometheus.api("alerts")["alerts"]}
        assert firing <= {"CrdtsyncDiskLow", "CrdtsyncClockSkew"}, "only alerts about the test machine may fire"
