"""Renders the chart with Helm."""

import yaml

from tests.deploy import DEPLOY
from tests.deploy.servers import ADVICE, run
from tests.hub.servers import installed, program

CHART = DEPLOY / "helm/crdtsync"
MONITORING = (
    "--set=monitoring.serviceMonitor.enabled=true,monitoring.labels.release=prometheus",
    f"--set-file=monitoring.rules={DEPLOY / 'alerts.rules.yml'}",
)


def helm():
    return program("helm", installed("helm") / "bin", advice=ADVICE)


def render(*flags):
    """Return the objects of the release that the guide installs, by kind and name."""
    text = run(helm(), "template", "crdtsync", CHART, "--namespace=shop", *flags)
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(text) if each}
