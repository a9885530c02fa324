"""Mistakes in the settings of leases, and what the commands say about them."""

import pytest

from crdtsync.devtools.ports import free_port
from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.connectors.leases.settings import in_pod
from crdtsync.hub.spec import Leases
from tests.cli.running import call
from tests.hub.leases.support import hub_file, in_etcd

LOCAL = "http://127.0.0.1:1"


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ('coordination = "zookeeper"', ":3: .*Use one of .*'etcd'"),
        ('coordination = "etcd"', ":3: Name the members of etcd"),
        (f'[hub.leases]\nurl = "{LOCAL}"', ":3: .*needs coordination"),
        (in_etcd("http://etcd.example:2379"), ":5: `url` is plain HTTP beyond this machine"),
        (in_etcd("127.0.0.1:2379"), ":5: `url` must start with https://"),
        (in_etcd("http://me:sesame@127.0.0.1:1"), ":5: `url` takes no credentials"),
        (in_etcd(LOCAL, 'name = "A/b"'), ":6: `name` takes up to 63"),
        (in_etcd(LOCAL, 'user = "me"'), ":6: Set both `user` and `password`"),
        (in_etcd(LOCAL, 'namespace = "shop"'), ':6: `namespace` is for coordination = "kubernetes"'),
        (in_etcd(LOCAL).replace("etcd", "kubernetes"), ":5: With a `url`, set `namespace` too"),
    ],
)
def test_a_mistake_is_named_with_its_line(settings, expected):
    with pytest.raises(ConfigError, match=expected):
        parse(hub_file(settings))


def test_a_pod_needs_no_settings(tmp_path):
    variables = {"KUBERNETES_SERVICE_HOST": "::1", "KUBERNETES_SERVICE_PORT": "6443"}
    with pytest.raises(ValueError, match="This is not a pod"):
        in_pod(Leases(), {}, tmp_path)
    with pytest.raises(ValueError, match="no service account"):
        in_pod(Leases(), variables, tmp_path)
    (tmp_path / "namespace").write_text("shop\n")
    files = {"ca_file": str(tmp_path / "ca.crt"), "token_file": str(tmp_path / "token")}
    assert in_pod(Leases(), variables, tmp_path) == Leases(url="https://[::1]:6443", namespace="shop", **files)


@pytest.mark.parametrize("command", [("hub", "check"), ("doctor", "--hub")], ids=["check", "doctor"])
def test_a_coordinator_that_is_down_is_an_error(command, tmp_path, systems):
    (tmp_path / "hub.toml").write_text(hub_file(in_etcd(f"http://127.0.0.1:{free_port()}")))
    done = call(*command, str(tmp_path / "hub.toml"))
    assert done.code == 1 and "etcd cannot be used" in " ".join(done.out.split())
