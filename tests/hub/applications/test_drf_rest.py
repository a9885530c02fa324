"""The `http` connector against Django REST framework, with django-oauth-toolkit as its OAuth 2 server."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from crdtsync.hub.operations.status import status
from crdtsync.hub.store import state
from tests.hub.applications.rest_driver import PATIENCE, HubProcess, Table, survive_kills
from tests.hub.applications.sites import Program
from tests.hub.helpers import until
from tests.lengths import KILLS

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

TWO_WAY = """
[entities.customer]

[systems.db]
type = "postgres"
dsn = "${DSN}"

[systems.crm]
type = "http"
url = "${SITE}/api"
poll_interval = "1s"
timeout = "3s"

[systems.crm.oauth]
url = "${SITE}/o/token/"
client_id = "person"
client_secret = "client-secret"
refresh_token = "${REFRESH}"

[[flows]]
system = "db"
entity = "customer"
direction = "both"
resource = "customers"
key = "code"

[[flows]]
system = "crm"
entity = "customer"
direction = "both"
format = "rest"
path = "cursor/?page_size=60"
key = "code"
map = { name = "name", note = "note" }
updated_field = "updated"
since_param = "since"
complete = true
verify_every = "5s"
"""
CREDENTIALS = 'client_id = "machine"'
LOGIN = 'client_id = "person", refresh_token = "${REFRESH}"'


def reading(client, *, hub="", system="", flow='path = "cursor/"'):
    return f"""
        [hub]
        {hub}
        [entities.customer]
        [systems.crm]
        type = "http"
        url = "${{SITE}}/api"
        poll_interval = "1s"
        oauth = {{ url = "${{SITE}}/o/token/", client_secret = "client-secret", {client} }}
        {system}
        [[flows]]
        system = "crm"
        entity = "customer"
        direction = "in"
        format = "rest"
        key = "code"
        {flow}
        """


@pytest.fixture
def site(tmp_path):
    """`site(**settings)` starts one, and returns it with the variables of a hub file.  Ask for it before `hub`."""

    def start(**settings):
        settings = json.dumps({"REFRESH_TOKEN_REUSE_PROTECTION": True, **settings})
        database = SimpleNamespace(url=f"sqlite://{tmp_path}/site.sqlite")
        program = cleanup.enter_context(Program("drf", database, OAUTH2_PROVIDER=settings))
        return program, {"SITE": f"http://127.0.0.1:{program.start()}", "REFRESH": program.log_in()}

    with ExitStack() as cleanup:
        yield start


def add(api, count=1):
    first = len(api.records())
    for number in range(first, first + count):
        api.create({"code": f"C{number}", "name": "Ada", "note": ""})


def arrives(api, node):
    codes = {f"customer:{each['code']}" for each in api.records()}
    until(lambda: set(node.keys("customer:")) == codes, PATIENCE)


def test_two_way_through_kills_and_expiring_tokens(site, postgres_dsn, tmp_path):
    """A kill within a renewal needs a grace period, since no client can have the answer."""
    api, variables = site(ACCESS_TOKEN_EXPIRE_SECONDS=5, REFRESH_TOKEN_GRACE_PERIOD_SECONDS=PATIENCE)
    database = Table(postgres_dsn)
    database.key_by_code()
    log = survive_kills(tmp_path, TWO_WAY, api, database, environment=variables | {"DSN": postgres_dsn})
    tokens = api.refresh_tokens()
    assert len(tokens) > KILLS // 4 and "o 400" not in api.answers(), api.answers()
    files = b"".join(path.read_bytes() for path in (tmp_path / "node").rglob("*") if path.is_file())
    assert not [token for token in tokens if token in log or token.encode() in files]


def test_a_token_that_was_used_survives_a_kill_without_a_grace_period(site, tmp_path):
    api, variables = site()
    hub = HubProcess(tmp_path, reading(LOGIN), variables)
    try:
        for number in range(1, 4):
            api.expire_access_tokens()
            before = api.answers().get("api 200", 0)
            hub.start()
            hub.wait(lambda before=before: api.answers().get("api 200", 0) == before, 0.01)
            hub.kill()
            assert api.answers()["o 200"] == number
    finally:
        hub.kill()
    assert "o 400" not in api.answers()


def test_a_failover_and_a_new_login(site, crdtsync_cluster, hub):
    (api, variables), cluster = site(), crdtsync_cluster(3)
    text = reading(LOGIN, hub='failover_after = "3s"', system=f"nodes = {[node.name for node in cluster]}")
    first, second = (hub(text, node=node, environment=variables) for node in list(cluster)[:2])
    for holder, other, change in (
        (first, second, cluster.heal),
        (second, first, lambda: cluster.partition([first.node])),
    ):
        change()
        until(lambda holder=holder, other=other: holder.roles and not other.roles, PATIENCE)
        for _ in range(2):
            api.expire_access_tokens()
            add(api)
            arrives(api, holder.node)
    assert api.answers()["o 200"] >= 4 and "o 400" not in api.answers()
    first.stop()
    api.revoke()
    add(api)
    until(lambda: "crm needs a new login" in str(status(second.pipeline.state)["problems"]), PATIENCE)
    second.stop()
    arrives(api, hub(text, node=second.node, environment=variables | {"REFRESH": api.log_in()}).node)


@pytest.mark.parametrize(
    "flow",
    [
        'path = "page/"\npaging = "page"',  # the page past the end answers 404
        'path = "offset/"\npaging = "offset"',
        'path = "cursor/"\nnext = "next"',
    ],
    ids=["page", "offset", "cursor"],
)
def test_each_kind_of_paging_ends_under_a_rate_limit(site, hub, flow):
    api, variables = site()
    add(api, 40)
    api.throttle("2/s")
    running = hub(reading(CREDENTIALS, flow=flow), environment=variables)
    arrives(api, running.node)
    until(lambda: all(row["finished"] for _, row in running.pipeline.state.rows.items(state.BACKFILLS)), PATIENCE)
    add(api, 5)  # a poll has more pages than the limit allows at once
    arrives(api, running.node)
    assert api.answers()["api 429"] and api.answers()["o 200"] == 1


def test_a_budget_keeps_below_the_rate_limit(site, hub):
    api, variables = site()
    add(api, 45)
    api.throttle("60/m")
    running = hub(reading(CREDENTIALS, system="requests_per_minute = 55"), environment=variables)
    arrives(api, running.node)
    until(lambda: api.answers()["api 200"] > 65, PATIENCE)
    assert "api 429" not in api.answers()
