"""Hubs whose roles are leases in a real etcd."""

import logging
from contextlib import closing, suppress
from functools import partial

import pytest

from crdtsync.devtools.ports import free_port
from crdtsync.hub import parse
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.leases.coordinator import Lease
from crdtsync.hub.connectors.leases.settings import coordinator_for
from crdtsync.hub.kit.terms import token_after
from tests.hub.leases.support import BOTH, NONE, await_roles, finding, flows, hub_file, in_etcd, reported, token
from tests.hub.servers.etcd import Etcd
from tests.hub.servers.relay import Relay
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
def relay(etcd):
    """A way to etcd that can be cut."""
    relay = Relay(etcd.port)
    relay.start()
    yield relay
    relay.kill()


def test_two_nodes_fail_over_without_a_witness(etcd, crdtsync_cluster, hub, systems):
    cluster = crdtsync_cluster(2)
    nodes = list(cluster)
    first, second = hubs = [hub(hub_file(in_etcd(etcd.url), nodes, quorum=False), node=node) for node in nodes]
    await_roles(hubs, BOTH, NONE)
    flows(systems, 1)
    before = token(first)
    cluster.partition(nodes[:1], nodes[1:])
    first.stop()
    await_roles([second], BOTH)
    flows(systems, 2)
    until(lambda: token(second) > before, 90)


def test_a_node_that_cannot_renew_stops_and_says_so(etcd, relay, crdtsync_cluster, hub, systems):
    nodes = list(crdtsync_cluster(2))
    urls = [f"http://127.0.0.1:{relay.port}", etcd.url]
    hubs = [hub(hub_file(in_etcd(url), nodes), node=node) for url, node in zip(urls, nodes, strict=True)]
    await_roles(hubs, BOTH, NONE)
    relay.kill()
    await_roles(hubs, NONE, BOTH)
    flows(systems, 1)
    assert f"leases on {nodes[0].name}: etcd cannot be used" in reported(hubs[1], "problems")
    relay.start()
    await_roles(hubs, BOTH, NONE)
    flows(systems, 2)
    until(lambda: not reported(hubs[1], "problems"), 90)


def test_nothing_runs_without_etcd_and_tokens_rise_in_a_new_one(etcd, hub, systems, monkeypatch):
    running = hub(hub_file(in_etcd([f"http://127.0.0.1:{free_port()}", etcd.url])))
    flows(systems, 1)
    until(lambda: token(running), 90)
    etcd.kill()
    await_roles([running], NONE)
    until(lambda: "No node runs the system erp" in reported(running, "problems"), 90)
    assert "etcd cannot be used" in reported(running, "problems")
    before = token(running)
    monkeypatch.setattr(
        "crdtsync.hub.connectors.leases.keeper.token_after", partial(token_after, clock=StoppedWallClock())
    )
    etcd.recreate()
    flows(systems, 2)
    until(lambda: token(running) > before, 90)


class StoppedWallClock:
    def time(self):
        return 0


def test_between_equal_sides_the_roles_stay(etcd, crdtsync_cluster, hub, systems):
    cluster = crdtsync_cluster(2)
    nodes = list(cluster)
    hubs = [hub(hub_file(in_etcd(etcd.url), nodes, quorum=False), node=node) for node in nodes]
    await_roles(hubs, BOTH, NONE)
    cluster.partition(nodes[:1], nodes[1:])
    until(lambda: all("does not hear the hubs on" in reported(running, "warnings") for running in hubs), 90)
    flows(systems, 1)
    assert hubs[1].roles == NONE


def test_a_holder_that_is_cut_off_yields_to_the_larger_side(etcd, crdtsync_cluster, hub, systems):
    cluster = crdtsync_cluster(3)
    nodes = list(cluster)
    hubs = [hub(hub_file(in_etcd(etcd.url), nodes), node=node) for node in nodes]
    await_roles(hubs, BOTH, NONE, NONE)
    flows(systems, 1)
    cluster.partition(nodes[:1], nodes[1:])
    await_roles(hubs, NONE, BOTH, NONE)
    flows(systems, 2)
    cluster.heal()
    await_roles(hubs, BOTH, NONE, NONE)
    flows(systems, 3)


def test_the_majority_rule_holds_until_every_hub_has_leases(etcd, crdtsync_cluster, hub, systems):
    cluster = crdtsync_cluster(3)
    nodes = list(cluster)
    leased, plain = hub_file(in_etcd(etcd.url), nodes), hub_file("", nodes)
    first, second = hubs = [hub(leased, node=nodes[0]), hub(plain, node=nodes[1])]
    await_roles(hubs, BOTH, NONE)
    until(lambda: "the majority rule applies too" in reported(first, "warnings"), 90)
    cluster.partition(nodes[:1], nodes[1:])
    await_roles(hubs, NONE, BOTH)
    cluster.heal()
    second.stop()
    hubs = [first, hub(leased, node=nodes[1])]
    await_roles(hubs, BOTH, NONE)
    until(lambda: "the majority rule applies too" not in reported(first, "warnings"), 90)
    flows(systems, 1)


def test_two_clusters_with_one_name_are_told_so(etcd, crdtsync_cluster, hub, systems):
    first = hub(hub_file(in_etcd(etcd.url)))
    await_roles([first], BOTH)
    (stranger,) = crdtsync_cluster(1)
    second = hub(hub_file(in_etcd(etcd.url)), node=stranger)
    until(lambda: "give each hub its own `name`" in reported(second, "warnings") + reported(second, "problems"), 90)
    assert second.roles == NONE


def test_a_password_and_permissions(etcd, hub, systems, tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    for command in ("user add root:root", "user add hub:sesame", "role add hub", "user grant-role hub hub"):
        etcd.etcdctl(*command.split())
    etcd.etcdctl("role", "grant-permission", "hub", "--prefix=true", "read", "/crdtsync/")
    etcd.etcdctl("auth", "enable")
    login = in_etcd(etcd.url, 'user = "hub"\npassword = "sesame"')
    assert "Set `user` and `password`" in finding(tmp_path, in_etcd(etcd.url))
    assert "Correct `user` and `password`" in finding(tmp_path, login.replace("sesame", "barley"))
    advice = finding(tmp_path, login).partition("Run: etcdctl ")[2]
    etcd.etcdctl("--user=root:root", *advice.replace("ROLE", "hub").split())
    assert finding(tmp_path, login) == "ok: The hub can keep its leases in etcd."
    assert not etcd.etcdctl("--user=root:root", "get", "--prefix", "/")
    hub(hub_file(login, seconds=5))
    flows(systems, 1)
    etcd.kill()  # which voids the login
    until(lambda: "The leases cannot be renewed" in caplog.text, 90)
    etcd.start()
    until(lambda: "The leases are renewed again" in caplog.text, 90)
    flows(systems, 2)
    assert "sesame" not in caplog.text


def test_a_json_web_token_is_replaced_after_a_change_of_users(tmp_path):
    """etcd 3.4 reports the outdated token as an error of its own."""
    (tmp_path / "key").write_text("secret")
    etcd = Etcd()
    etcd.options += [f"--auth-token=jwt,priv-key={tmp_path / 'key'},sign-method=HS256,ttl=1h", "--bcrypt-cost=4"]
    with etcd:
        for command in ("user add root:root", "user grant-role root root", "auth enable"):
            etcd.etcdctl(*command.split())
        config = parse(hub_file(in_etcd(etcd.url, 'user = "root"\npassword = "root"'), seconds=60))
        with closing(coordinator_for(config)) as coordinator:
            coordinator.look()
            etcd.etcdctl("--user=root:root", "role", "add", "other")
            with suppress(Unavailable):
                coordinator.replace("erp", Lease())
            assert coordinator.replace("shop", Lease())


def test_an_etcd_without_its_gateway_is_told_to_enable_it(tmp_path):
    etcd = Etcd()
    etcd.options.append("--enable-grpc-gateway=false")
    with etcd:
        assert "enable-grpc-gateway: true" in finding(tmp_path, in_etcd(etcd.url))


def test_tls_with_a_client_certificate(hub, systems, tmp_path):
    with Etcd(tls=True) as etcd:
        trust = f'ca_file = "{etcd.certificate}"\n'
        identity = f'cert_file = "{etcd.certificate}"\nkey_file = "{etcd.key}"\n'
        assert "CERTIFICATE_VERIFY_FAILED" in finding(tmp_path, in_etcd(etcd.url, identity))
        assert finding(tmp_path, in_etcd(etcd.url, trust)).startswith("error: etcd cannot be used")
        assert "Correct `ca_file`" in finding(tmp_path, in_etcd(etcd.url, 'ca_file = "absent.crt"'))
        running = hub(hub_file(in_etcd(etcd.url, trust + identity)))
        flows(systems, 1)
        running.stop()
