"""Hubs whose roles are Leases in a real API server, with the account and the Role of the Helm chart.

Every hub file here has a `url`, so nothing falls back to the cluster in which the tests may run.
"""

import json
import logging

import pytest
import yaml

from tests.deploy.chart import render
from tests.hub.leases.support import BOTH, NONE, await_roles, finding, flows, hub_file, reported, token
from tests.hub.servers.etcd import Etcd
from tests.hub.servers.kubernetes import ApiServer
from tests.hub.servers.relay import Relay
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long
SECONDS = 5  # the default, since the server is slow on a loaded machine


def kubectl(api, *arguments, stdin=""):
    done = api.kubectl(*arguments, stdin=stdin)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def api():
    with Etcd() as etcd, ApiServer(etcd) as api:
        objects = render("--set=hub.leases=true")
        kubectl(api, "create", "namespace", "shop")
        access = [objects[kind, "crdtsync"] for kind in ("ServiceAccount", "Role", "RoleBinding")]
        kubectl(api, "create", "--filename=-", stdin=yaml.safe_dump_all(access))
        api.account = objects["StatefulSet", "crdtsync"]["spec"]["template"]["spec"]["serviceAccountName"]
        yield api


@pytest.fixture
def in_kubernetes(api, tmp_path):
    (tmp_path / "token").write_text(kubectl(api, "create", "token", api.account))
    kubectl(api, "delete", "leases", "--all")

    def settings(url=api.url, namespace="shop"):
        files = f'ca_file = "{api.authority}"\ntoken_file = "token"'
        return f'coordination = "kubernetes"\n[hub.leases]\nurl = "{url}"\nnamespace = "{namespace}"\n{files}\n'

    return settings


def holders(api):
    """By role, the node that its Lease names."""
    leases = json.loads(kubectl(api, "get", "leases", "--output=json"))["items"]
    roles = {each["metadata"]["annotations"].get("crdtsync/role"): each["spec"] for each in leases}
    return {role: spec.get("holderIdentity", "").partition("/")[0] for role, spec in roles.items() if role is not None}


def test_two_nodes_fail_over_when_one_loses_the_server(api, in_kubernetes, crdtsync_cluster, hub, systems):
    nodes, relay = list(crdtsync_cluster(2)), Relay(api.port)
    relay.start()
    try:
        urls = [f"https://127.0.0.1:{relay.port}", api.url]
        hubs = [hub(hub_file(in_kubernetes(url), nodes, SECONDS), node=n) for url, n in zip(urls, nodes, strict=True)]
        await_roles(hubs, BOTH, NONE)
        flows(systems, 1)
        until(lambda: holders(api) == dict.fromkeys(["", *BOTH], nodes[0].name), 90)
        relay.kill()
        await_roles(hubs, NONE, BOTH)
        flows(systems, 2)
        assert f"leases on {nodes[0].name}: Kubernetes cannot be used" in reported(hubs[1], "problems")
        relay.start()
        await_roles(hubs, BOTH, NONE)
        flows(systems, 3)
        hubs[1].stop()
        hubs[0].stop()
        assert holders(api) == dict.fromkeys(["", *BOTH], "")
    finally:
        relay.kill()


def test_tokens_rise_after_the_leases_were_deleted(api, in_kubernetes, hub, systems):
    running = hub(hub_file(in_kubernetes(), seconds=SECONDS))
    flows(systems, 1)
    until(lambda: len(holders(api)) == 3 and token(running), 90)
    before = token(running)
    kubectl(api, "delete", "leases", "--all", "--wait=false")
    until(lambda: token(running) > before, 90)
    flows(systems, 2)


def test_a_new_token_is_used_without_a_restart(api, in_kubernetes, hub, systems, tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    kubectl(api, "create", "secret", "generic", "anchor")
    bound = kubectl(api, "create", "token", api.account, "--bound-object-kind=Secret", "--bound-object-name=anchor")
    (tmp_path / "token").write_text(bound)
    running = hub(hub_file(in_kubernetes(), seconds=SECONDS))
    flows(systems, 1)
    kubectl(api, "delete", "secret", "anchor")
    until(lambda: "Unauthorized. Check `token_file`" in reported(running, "problems") and not running.roles, 90)
    (tmp_path / "token").write_text(kubectl(api, "create", "token", api.account))
    flows(systems, 2)
    assert bound.strip() not in caplog.text


def test_check_tests_each_permission_and_changes_nothing(api, in_kubernetes, tmp_path):
    until(lambda: finding(tmp_path, in_kubernetes()) == "ok: The hub can keep its leases in kubernetes.", 90)
    assert not holders(api) and not kubectl(api, "get", "leases", "--output=name")
    kubectl(api, "create", "namespace", "other")
    assert "cannot list resource" in finding(tmp_path, in_kubernetes(namespace="other"))
    kubectl(api, "--namespace=other", "create", "role", "some", "--verb=list,create", "--resource=leases")
    kubectl(api, "--namespace=other", "create", "rolebinding", "some", "--role=some", "--serviceaccount=shop:crdtsync")
    until(lambda: "cannot update resource" in finding(tmp_path, in_kubernetes(namespace="other")), 90)
    (tmp_path / "token").write_text("two\nlines")
    assert "must hold one token" in finding(tmp_path, in_kubernetes())
