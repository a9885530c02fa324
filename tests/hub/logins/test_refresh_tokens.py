"""A hub whose API accepts each refresh token once: restarts, kills, failovers, commands and a new login."""

import logging

import pytest

import crdtsync.hub
from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations.check import check_system
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime.plan.planner import plan
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.logins.provider import REFRESHING, hub_file

FILE = hub_file(REFRESHING)


def follows(provider, node):
    """Waits until a new change in the API has arrived."""
    provider.items[0]["n"] += 1
    until(lambda: (node.get("item:A") or {}).get("n") == provider.items[0]["n"], 90)


def renewals(provider, count):
    goal = len(provider.grants) + count
    until(lambda: len(provider.grants) >= goal, 90)


def reports(running, text):
    assert clock.virtual.run_until(lambda: text in str(status(running.pipeline.state)), 60, every=1)


@pytest.fixture
def two_hubs(crdtsync_cluster, hub, provider):
    """A cluster, and the hubs of two of its nodes.  They have threads, since a renewal blocks for the standby."""
    cluster, environment = crdtsync_cluster(3), {"REFRESH": provider.log_in()}
    text = hub_file(f"{REFRESHING}\nnodes = {[node.name for node in cluster]}", 'failover_after = "3s"')
    provider.life = 3600
    first, second = (hub(text, node=node, environment=environment) for node in list(cluster)[:2])
    until(lambda: (first.roles, second.roles) == (["crm"], []), 90)
    follows(provider, second.node)
    return cluster, first, second


def everything_in(node):
    return repr([(item.key, item.value) for name in ("default", "~hub") for item in node.bucket(name).items()])


@pytest.mark.long
def test_tokens_rotate_through_a_restart_and_show_nowhere(hub, provider, caplog):
    caplog.set_level(logging.DEBUG)
    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    renewals(provider, 3)
    running.stop()
    grants, running = len(provider.grants), hub(running.config)
    follows(provider, running.node)
    assert len(provider.grants) == grants  # the access token was kept too
    renewals(provider, 2)
    assert set(provider.statuses) == {200} and not provider.reused
    provider.revoke()
    reports(running, "needs a new login")
    shown = caplog.text + str(status(running.pipeline.state)) + everything_in(running.node)
    assert not [token for token in provider.issued if token in shown]


def test_a_revoked_login_is_reported_until_the_file_has_a_new_token(hub, provider):
    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    follows(provider, running.node)
    provider.revoke()
    reports(running, "needs a new login")
    clock.sleep(30)
    report = status(running.pipeline.state)
    assert report["state"] != "healthy" and "`refresh_token` in `oauth` of [systems.crm]" in str(report["problems"])
    assert len(provider.reused) == 1 and running.node.get("item:A")
    running.stop()
    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    follows(provider, running.node)
    reports(running, "'state': 'healthy'")


def test_a_lost_answer_to_a_renewal_asks_for_a_login(hub, provider):
    def lose():
        raise Unavailable("timed out")

    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    follows(provider, running.node)
    provider.after_grant = lose
    reports(running, "lost during a renewal")


def test_a_stored_token_that_was_overwritten_asks_for_a_login(hub, provider):
    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    follows(provider, running.node)
    running.stop()
    rows = running.pipeline.state.rows
    (key,) = [key for key, value in rows.items(state.NOTES) if isinstance(value, str) and "://" not in value]
    rows.put(state.NOTES + key, ["access", "refresh", 0, 0, 9])
    running = hub(running.config)
    reports(running, "needs a new login. The stored refresh token is damaged")
    assert not provider.reused


@pytest.mark.parametrize("fails_before_renewal", [True, False])
def test_no_token_is_spent_or_used_while_the_notes_cannot_be_stored(hub, provider, monkeypatch, fails_before_renewal):
    def fail(*_):
        raise Unavailable("The disk is full.")

    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    follows(provider, running.node)
    grants, used = len(provider.grants), provider.requests[-1].headers["authorization"]
    with monkeypatch.context() as patch:
        provider.after_grant = lambda: patch.setattr(StoredNotes, "put", fail)
        if fails_before_renewal:
            provider.after_grant()
        clock.sleep(12)
        assert len(provider.grants) == grants + (not fails_before_renewal)
        assert provider.requests[-1].headers["authorization"] == used
        provider.after_grant = lambda: None
    follows(provider, running.node)
    assert not provider.reused


@pytest.mark.long
def test_a_standby_has_each_token_before_its_first_use(two_hubs, provider):
    cluster, first, second = two_hubs
    used = provider.requests[-1].headers["authorization"]

    def cut_off_at_a_new_token(request):
        if request.headers["authorization"] != used:
            provider.before_request = lambda request: None
            cluster.partition([first.node])

    provider.before_request = cut_off_at_a_new_token
    provider.access.clear()
    until(lambda: second.roles == ["crm"], 90)
    provider.access.clear()
    follows(provider, second.node)
    cluster.heal()
    until(lambda: (first.roles, second.roles) == (["crm"], []), 90)
    provider.access.clear()
    follows(provider, first.node)
    assert len(provider.grants) == 4 and not provider.reused


@pytest.mark.long
def test_a_node_that_is_cut_off_does_not_renew(two_hubs, provider):
    cluster, first, second = two_hubs

    def cut_off(request):
        provider.before_request = lambda request: None
        cluster.partition([first.node])
        provider.access.clear()

    provider.before_request = cut_off
    until(lambda: (first.roles, second.roles) == ([], ["crm"]), 90)
    follows(provider, second.node)
    assert len(provider.grants) == 2 and not provider.reused


def test_check_and_plan_leave_the_refresh_token_to_the_hub(hub, provider):
    config = crdtsync.hub.parse(FILE, environment={"REFRESH": provider.log_in()})
    findings = list(check_system(config, "crm"))
    assert "error" not in [row["level"] for row in findings] and "would use up the refresh token" in str(findings)
    assert "would use up the refresh token" in str(plan(config))
    assert not provider.grants


@pytest.mark.threads
def test_plan_reads_with_the_access_token_of_the_hub(hub, provider):
    provider.life = 3600
    running = hub(FILE, environment={"REFRESH": provider.log_in()})
    follows(provider, running.node)
    running.stop()
    provider.items.append({"id": "B", "n": 0})
    text = FILE.replace('path = "items"', 'path = "items?limit=9"')
    changed = crdtsync.hub.parse(text, environment={"REFRESH": provider.issued[1]})
    assert "refresh token" not in str(plan(changed, running.node)) and provider.requests[-1].query == {"limit": "9"}
    provider.access.clear()
    assert "would use up the refresh token" in str(plan(changed, running.node))
    assert len(provider.grants) == 1


@pytest.mark.parametrize(("key", "grants"), [('access_token = "access/0/end"', 0), ("rotates = false", 1)])
def test_check_reads_where_that_uses_nothing_up(provider, key, grants):
    text, provider.rotates = hub_file(REFRESHING.replace("refresh_token", f"{key}, refresh_token")), False
    findings = list(check_system(crdtsync.hub.parse(text, environment={"REFRESH": provider.log_in()}), "crm"))
    assert "refresh token" not in str(findings) and set(provider.statuses) == {200} and len(provider.grants) == grants
