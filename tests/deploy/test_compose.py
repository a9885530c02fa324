"""The compose file, as Docker Compose resolves it: its commands create certificates and form one cluster."""

import json
import sys
from pathlib import Path

import pytest
import yaml

from tests.cli.running import PATIENCE
from tests.deploy import DEPLOY
from tests.deploy.containers import Container, assert_one_cluster, running, shell, volume
from tests.deploy.servers import ADVICE, Prometheus, run
from tests.hub.servers import installed, program
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

NAMES = ["n1", "n2", "n3"]


class Project:
    """The services as containers, with their certificates created."""

    def __init__(self, folder):
        compose = program("docker-compose", installed("compose") / "bin", advice=ADVICE)
        flags = ("--file", DEPLOY / "compose/compose.yaml", "--profile=monitoring")
        config = json.loads(run(compose, *flags, "config", "--format=json"))
        self.folder, self.services, self.containers, dns = folder, config["services"], {}, {}
        volumes = {name: volume(folder / name) for name in config["volumes"]}
        copies = []  # of bind-mounted files, with the addresses translated
        for name, service in self.services.items():
            mounts = {}
            for mount in service["volumes"]:
                bound = mount["type"] == "bind"
                copy = folder / f"{name}-{Path(mount['target']).name}"
                mounts[mount["target"]] = copy if bound else volumes[mount["source"]]
                copies += [(name, Path(mount["source"]), copy)] if bound else []
            self.containers[name] = Container(dns, service["command"], service.get("environment", {}), mounts)
            dns[name] = [self.containers[name]]
        for name, source, copy in copies:
            copy.write_text(self.containers[name].localize(source.read_text()))
        self.nodes = [self.containers[name] for name in NAMES]
        self.create_certificates()

    def create_certificates(self):
        container = self.containers["certificates"]
        shell(container.localize(container.arguments[0].replace("$$", "$")), self.folder)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    project = Project(tmp_path_factory.mktemp("compose"))
    with running(project.nodes):
        yield project


def test_the_nodes_form_one_cluster_and_are_healthy(project):
    assert_one_cluster(project.nodes, NAMES)
    for name, node in zip(NAMES, project.nodes, strict=True):
        kind, python, *arguments = project.services[name]["healthcheck"]["test"]
        assert (kind, python) == ("CMD", "python")
        run(sys.executable, *map(node.localize, arguments))


def test_certificates_are_created_once_and_nodes_lack_the_authoritys_key(project):
    def files():
        return {path.name: path.read_bytes() for path in (project.folder / "tls").glob("*.*")}

    before = files()
    project.create_certificates()
    assert files() == before and "n1.key" in before and "ca.key" not in before


def test_prometheus_scrapes_the_nodes(project):
    config = yaml.safe_load(project.containers["prometheus"].mounts["/etc/prometheus/prometheus.yml"].read_text())
    with Prometheus(config) as prometheus:
        until(lambda: prometheus.value("sum(crdtsync_peer_up)") == 6, PATIENCE)
        assert len(prometheus.api("rules")["groups"]) == 2
