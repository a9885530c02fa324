"""One incident, watched by real Prometheus and Alertmanager with the files of deploy/.

Three node processes run, one of them with a hub. Only durations are shortened: every threshold is the shipped one.
"""

import json
import math
import re
import shutil
import signal
import sqlite3
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import yaml

from crdtsync.devtools.ports import free_port
from tests.cli.running import READY, Process, call
from tests.deploy import DEPLOY
from tests.deploy.servers import Alertmanager, Prometheus, Receiver
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

PATIENCE = 120
WINDOW = 5  # seconds that stand for every range and offset in the rules
DASHBOARDS = sorted((DEPLOY / "dashboards").glob("*.json"))
# alert: its receiver, and labels that tie it to its cause
EXPECTED = {
    "CrdtsyncHubLatencyHigh": ("pager", {"severity": "critical", "flow": "slow"}),
    "CrdtsyncHubSuccessLow": ("pager", {"severity": "critical", "flow": "orders"}),
    "CrdtsyncHubConflictRateHigh": ("chat", {"severity": "warning"}),
    "CrdtsyncHubUnusualVolume": ("chat", {"severity": "info", "flow": "visits"}),
    "CrdtsyncHubFlowFails": ("pager", {"severity": "critical", "flow": "down"}),
    "CrdtsyncHubDeadLetters": ("chat", {"severity": "warning", "system": "shop"}),
    "CrdtsyncHubConflictsOverdue": ("chat", {"severity": "warning"}),
    "CrdtsyncMemberBehind": ("chat", {"severity": "warning", "peer": "n3"}),
    "CrdtsyncNodeGone": ("pager", {"severity": "critical"}),
}
PAUSE_ALERTS = ("CrdtsyncMemberBehind", "CrdtsyncNodeGone")


def shortened_rules():
    text = re.sub(r"for: \w+", "for: 1s", (DEPLOY / "alerts.rules.yml").read_text())
    return re.sub(r"(\[|offset )\d+[mhd]", rf"\g<1>{WINDOW}s", text)


def alertmanager_config(receiver):
    text = re.sub(r"http://[\d.:]+", receiver.url, (DEPLOY / "alertmanager.yml").read_text())
    return yaml.safe_load(re.sub(r"(group_wait|group_interval): \w+", r"\1: 500ms", text))


def prometheus_config(targets, alertmanager, rules):
    config = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "500ms"}
    config["rule_files"] = [str(rules)]
    config["alerting"]["alertmanagers"][0]["static_configs"][0]["targets"] = [alertmanager.address]
    config["scrape_configs"][0]["static_configs"][0]["targets"] = targets
    return config


class Incident:
    """The cluster, the systems around it, and the notifications that have arrived."""

    def __init__(self, folder, stack):
        self.folder, self.began, self.broken, self.notifications = folder, time.time(), False, []
        receiver = stack.enter_context(Receiver(self.notified))
        alertmanager = stack.enter_context(Alertmanager(alertmanager_config(receiver)))
        targets = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        (folder / "rules.yml").write_text(shortened_rules())
        self.prometheus = stack.enter_context(
            Prometheus(prometheus_config(targets, alertmanager, folder / "rules.yml"))
        )
        self.create_systems()
        partner, seed = stack.enter_context(Receiver(self.delivered)), f"127.0.0.1:{free_port()}"
        self.nodes = []
        for number, target in enumerate(targets, 1):
            role = ("--listen", "127.0.0.1:0", "--join", seed)
            if number == 1:
                role = ("--listen", seed, "--hub", str(folder / "hub.toml"))
            flags = ("--name", f"n{number}", "--serve", "", "--metrics", target, *role)
            self.nodes.append(Process(str(folder / f"n{number}"), *flags, PARTNER_URL=partner.url))
            stack.callback(self.nodes[-1].end, signal.SIGKILL)
        for node in self.nodes:
            node.wait_for(READY)

    def create_systems(self):
        shutil.copy(Path(__file__).with_name("hub.toml"), self.folder)
        products = "PRAGMA journal_mode = WAL; CREATE TABLE products (id TEXT PRIMARY KEY, title TEXT, price TEXT);"
        rows = ", ".join(f"('p{number}', 'Kettle', '10')" for number in range(30))
        self.sql("erp", f"{products} INSERT INTO products VALUES {rows}")
        self.sql("shop", f"{products} CREATE TABLE orders (id TEXT PRIMARY KEY, total TEXT)")
        self.sql("shop", "CREATE TABLE visits (id INTEGER PRIMARY KEY, page TEXT)")

    def sql(self, system, script):
        with closing(sqlite3.connect(self.folder / f"{system}.db", timeout=PATIENCE)) as db:
            db.executescript(script)

    def delivered(self, path, _):
        """The partner's API: during the incident one endpoint is slow and the other is down."""
        if self.broken and path == "/slow":
            time.sleep(1.1)
        return 503 if self.broken and path == "/down" else 200

    def notified(self, path, body):
        self.notifications += [alert | {"receiver": path.strip("/")} for alert in body["alerts"]]
        return 200

    def arrived(self, name, status="firing"):
        wanted = (EXPECTED[name][1] | {"alertname": name}).items()
        return [each for each in self.notifications if each["status"] == status and each["labels"].items() >= wanted]

    def all_seen(self):
        blocked = 'max(crdtsync_collection_waits_for_seconds{member="n3"})'
        return all(map(self.arrived, EXPECTED)) and self.prometheus.value(blocked)

    def cause_trouble(self):
        """Keep up every cause until its alert has arrived."""
        self.broken, deadline, step = True, time.monotonic() + PATIENCE, 0
        self.nodes[2].send(signal.SIGSTOP)
        self.sql("erp", "UPDATE products SET price = '1000' WHERE id = 'p0'")  # waits for a review that never comes
        assert call("delete", "visitors", "--node", str(self.folder / "n1")).code == 0  # its tombstone waits for n3
        while not self.all_seen() and time.monotonic() < deadline:
            self.sql("shop", f"UPDATE products SET title = 'Kettle {step}'")  # loses to the ERP's title
            self.sql("shop", f"REPLACE INTO orders VALUES ('good', '{step}'), ('bad', 'not a number {step}')")
            if step % (6 * WINDOW) == 0:  # a burst after two windows of silence
                self.sql("shop", "INSERT INTO visits (page) VALUES " + ", ".join(["('/')"] * 400))
            step += 1
            time.sleep(0.5)  # the pace of the edits

    def recover(self):
        self.broken = False
        self.nodes[2].send(signal.SIGCONT)


@pytest.fixture(scope="module")
def incident(tmp_path_factory):
    with ExitStack() as stack:
        incident = Incident(tmp_path_factory.mktemp("incident"), stack)
        assert call("incr", "visitors", "--node", str(incident.folder / "n1")).code == 0
        delivered = 'crdtsync_hub_events_total{flow="shop", outcome="delivered"}'
        until(lambda: incident.prometheus.value(f"{delivered} >= 30 and on () sum(crdtsync_peer_up) == 6"), PATIENCE)
        incident.before = {each["labels"]["alertname"] for each in incident.prometheus.api("alerts")["alerts"]}
        incident.cause_trouble()
        incident.recover()
        yield incident


def test_a_healthy_hub_raises_no_alert(incident):
    """Alerts about speed are left out: on a loaded machine they are right to fire."""
    about_speed = {"CrdtsyncHubLatencyHigh", *PAUSE_ALERTS}
    assert not incident.before & (EXPECTED.keys() - about_speed)


@pytest.mark.parametrize("name", EXPECTED)
def test_the_alert_reaches_its_receiver(incident, name):
    assert incident.arrived(name), {each["labels"]["alertname"] for each in incident.notifications}
    alert = incident.arrived(name)[0]
    assert alert["receiver"] == EXPECTED[name][0]
    assert alert["annotations"].keys() == {"summary", "action", "runbook"}
    assert not re.search(r"\{\{|<no value>|error expanding", alert["annotations"]["summary"])


def test_alerts_resolve_when_the_member_resumes(incident):
    until(lambda: all(incident.arrived(name, "resolved") for name in PAUSE_ALERTS), PATIENCE)


def test_every_rule_evaluates(incident):
    rules = [rule for group in incident.prometheus.api("rules")["groups"] for rule in group["rules"]]
    assert {rule["name"]: rule.get("lastError") for rule in rules if rule["health"] != "ok"} == {}
    assert len(rules) == shortened_rules().count("- alert:")


@pytest.mark.parametrize("path", DASHBOARDS, ids=lambda path: path.stem)
def test_every_query_of_the_dashboard_returns_data(incident, path):
    dashboard, prometheus = json.loads(path.read_text()), incident.prometheus
    variables = {each["name"]: each for each in dashboard["templating"]["list"]}
    metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", variables["job"]["query"]).groups()
    (job,) = prometheus.api(f"label/{label}/values", **{"match[]": metric})
    values = {"job": job, "namespace": variables["namespace"]["allValue"], "__rate_interval": "1m", "__range": "1h"}
    targets = [(panel["title"], target) for panel in dashboard["panels"] for target in panel["targets"]]
    assert len(targets) >= 10
    for title, target in targets:
        query = re.sub(r"\$(\w+)", lambda match: values[match[1]], target["expr"])
        found = prometheus.api("query_range", query=query, start=incident.began, end=time.time(), step=1)["result"]
        assert any(math.isfinite(float(value)) for series in found for _, value in series["values"]), (title, query)
        legend = set(re.findall(r"\{\{(\w+)\}\}", target.get("legendFormat", "")))
        assert all(legend <= series["metric"].keys() for series in found), (title, legend)
