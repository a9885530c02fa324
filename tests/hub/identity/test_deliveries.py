"""A two-way flow plans nothing while the outcome of an earlier delivery is unknown."""

from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pytest

from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Page, Unavailable
from crdtsync.hub.connectors.sql import delivery_numbers
from crdtsync.hub.connectors.sqlite.delivery_numbers import SQLiteNumbers
from crdtsync.hub.operations import actions, views
from crdtsync.hub.stages.inbound.streams import PageReader
from crdtsync.hub.store.logs.delivery_numbers import PER_TERM
from tests.hub.clock import clock
from tests.hub.connectors.test_old_values import SYSTEMS
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.servers import mysql, postgres
from tests.hub.servers.commit_relay import CommitRelay
from tests.hub.whole_databases.databases import Postgres, has, status_of

__all__ = ["database"]

FLOW = '[[flows]]\nsystem = "{}"\nentity = "stock"\nresource = "stock"\ndirection = "both"\nverify = {}\n'
QUANTITY = "SELECT quantity FROM stock"
GONE_BACK, RESTORED_HUB = "lacks the hub's last delivery", "The hub reads its sources again"
long = pytest.mark.long
each_server = pytest.mark.parametrize("kind", ["postgres", "mariadb", "mysql"])


class Sites:
    """An office in SQLite and a branch, which the hub reaches through a relay if it is a server."""

    def __init__(self, database, hub, request):
        self._database, self._hub, self._request = database, hub, request
        self.running, self.is_log_down = None, False

    def prepare(self, kind, *, verify="false", entity=""):
        self.office, self.branch = self._database("sqlite"), self._database(kind)
        for each in self.office, self.branch:
            each.run("CREATE TABLE stock (id int PRIMARY KEY, quantity int)")
        self.office.run("INSERT INTO stock VALUES (1, 100)")
        reached = self.branch if kind == "sqlite" else self._behind_relay(kind)
        self.text = (
            f"[systems.office]\n{SYSTEMS['sqlite'].format(self.office)}\n"
            f"[systems.branch]\n{SYSTEMS.get(kind, SYSTEMS['mariadb']).format(reached)}\n"
            f'[entities.stock]\n{entity}\nfields.quantity = {{ merge = "sum" }}\n'
            f"{FLOW.format('office', verify)}{FLOW.format('branch', verify)}"
        )
        return self

    def _behind_relay(self, kind):
        self.relay = CommitRelay(urlsplit(self.branch.url).port)
        self.relay.start()
        self._request.addfinalizer(self.relay.kill)
        url = self.branch.url.replace(f":{self.relay.target}/", f":{self.relay.port}/")
        return type(self.branch)(url if kind == "postgres" else f"{url}?ssl-mode=DISABLED")

    def start(self, quantity=100):
        self.running = self._hub(self.text)
        self._request.addfinalizer(self.running.stop)
        self.have(quantity)

    def sell(self, amount=1):
        self.office.run(f"UPDATE stock SET quantity = quantity - {amount}")

    def have(self, quantity):
        for each in (self.branch, self.office) if quantity else ():
            has(each, QUANTITY, [(quantity,)])

    @property
    def term(self):
        return -self.branch.run("SELECT min(counter) FROM crdtsync_hubs")[0][0] // PER_TERM

    def become_healthy(self):
        until(lambda: status_of(self.running)["state"] == "healthy", 60)


@pytest.fixture
def sites(database, hub, request, monkeypatch):
    made, apply = Sites(database, hub, request), PageReader._apply

    def apply_unless_down(reader, *arguments):
        if made.is_log_down and reader._system == "branch":
            raise Unavailable("The log cannot be read.")
        return apply(reader, *arguments)

    monkeypatch.setattr(PageReader, "_apply", apply_unless_down)
    # As behind a pooler, or after a crash.  Otherwise the hub ends the session, and no late commit meets the fence.
    monkeypatch.setattr("crdtsync.hub.connectors.sql.pool.Pool.abandon", lambda *_: None)
    return made


@pytest.fixture
def long_outage(monkeypatch):
    """All writes wait during the first minute in which a log cannot be read."""
    monkeypatch.setattr("crdtsync.hub.stages.inbound.source.FAILING_SECONDS_MAX", 0)


@long
@each_server
@pytest.mark.parametrize("entity", ["", "partitions = 2"])
def test_a_commit_that_arrives_after_its_fence_is_refused(sites, kind, entity, caplog):
    sites.prepare(kind, entity=entity).start()
    numbers = f"SELECT count(*) FROM crdtsync_hubs WHERE counter < 0 AND counter % {PER_TERM} != 0"  # no fences
    has(sites.branch, numbers, [(1,)])
    ((last,),) = sites.branch.run(numbers.replace("count(*)", "counter"))
    sites.relay.hold()
    sites.sell()
    has(sites.branch, f"{numbers} AND counter = {last}", [(0,)])  # the next delivery may follow the fence at once
    sites.relay.release()
    until(lambda: sites.relay.has_delivered)
    assert sites.relay.is_refused
    sites.have(99)
    sites.sell()
    sites.have(98)
    assert GONE_BACK not in caplog.text and RESTORED_HUB not in caplog.text


@long
@each_server
def test_a_start_fences_the_commit_of_the_hub_before(sites, kind, monkeypatch):
    sites.prepare(kind).start()
    term = sites.term
    with monkeypatch.context() as patch:
        patch.setattr("crdtsync.hub.stages.outbound.numbers.Numbers.settle", lambda *_: None)  # as if it were killed
        sites.relay.hold()
        sites.sell()
        until(lambda: sites.relay.is_holding)
        sites.running.stop()
    sites.start(quantity=None)
    until(lambda: sites.term > term)
    sites.relay.release()
    until(lambda: sites.relay.has_delivered)
    assert sites.relay.is_refused
    sites.have(99)


@long
@each_server
@pytest.mark.usefixtures("long_outage")
def test_an_applied_delivery_without_an_answer_waits_for_the_log_and_is_not_repeated(sites, kind):
    sites.prepare(kind).start()
    sites.become_healthy()
    sites.is_log_down, commits = True, sites.relay.commits
    sites.relay.hold(only_the_answer=True)
    sites.sell()
    sites.have(99)
    sites.branch.run("UPDATE stock SET quantity = quantity - 10")
    until(lambda: "The log of branch has not been read" in str(status_of(sites.running)))
    sites.is_log_down = False
    sites.have(89)
    assert sites.relay.commits == commits + 1


@long
@each_server
@pytest.mark.usefixtures("long_outage")
def test_a_delivery_that_was_not_applied_needs_no_log(sites, kind):
    sites.prepare(kind).start()
    sites.become_healthy()
    sites.is_log_down, term = True, sites.term
    sites.relay.hold()
    sites.sell()
    until(lambda: sites.term > term)
    sites.relay.release()
    sites.have(99)


@long
def test_a_role_without_the_table_delivers_and_fails_the_check(sites, postgres_server):
    sites.prepare("postgres")
    administrator = Postgres(postgres_server.dsn(urlsplit(sites.branch.url).path[1:]))
    administrator.run("ALTER SCHEMA public OWNER TO postgres", "REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    sites.start()
    sites.sell()
    sites.have(99)
    with closing(new_connector(sites.running.config, "branch")) as connector:
        assert [each.warning for each in connector.check_mark()] == [False]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_number_that_has_gone_back_opens_one_gap(sites, restarts, caplog):
    sites.prepare("sqlite", verify="true").start()
    if restarts:
        sites.running.stop()
    sites.branch.run("UPDATE crdtsync_hubs SET counter = counter + 1 WHERE counter < 0")
    if restarts:
        sites.start()
    sites.sell()
    sites.have(99)
    sites.become_healthy()
    assert caplog.text.count(f"verified at once. branch {GONE_BACK}") == 1


def test_a_number_of_an_unknown_term_shows_that_the_hub_was_restored(sites, caplog):
    sites.prepare("sqlite", verify="true").start()
    sites.running.stop()
    sites.branch.run(f"UPDATE crdtsync_hubs SET counter = counter - {1000 * PER_TERM} WHERE counter < 0")
    term = sites.term
    sites.start()
    until(lambda: RESTORED_HUB in caplog.text)
    sites.become_healthy()
    sites.sell()
    sites.have(99)
    assert caplog.text.count(RESTORED_HUB) == 1 and sites.term > term


def test_a_restore_that_the_hub_has_noticed_opens_no_further_gap(sites, caplog):
    sites.prepare("sqlite", verify="true").start()
    backup = sites.branch.path.with_name("backup.db")
    sites.branch.run(f"VACUUM INTO '{backup}'")
    sites.sell()
    sites.have(99)
    clock.sleep(30)
    sites.running.stop()
    backup.replace(sites.branch.path)
    sites.start(quantity=None)
    clock.sleep(30)
    assert "was restored" in caplog.text and GONE_BACK not in caplog.text


@long
def test_another_loop_goes_on_after_the_fence_while_the_late_transaction_is_still_open(sites):
    sites.prepare("postgres")
    for each in sites.office, sites.branch:
        each.run("CREATE TABLE note (id int PRIMARY KEY, words text)")
    flows = FLOW.format("office", "false") + FLOW.format("branch", "false")
    sites.text += f"{flows.replace('stock', 'note')}rate = 1000\n[entities.note]\n"  # a rate gives it its own loop
    sites.start()
    unfenced = f"SELECT count(*) FROM crdtsync_hubs WHERE counter < 0 AND -counter / {PER_TERM} <= {sites.term}"
    sites.relay.hold()
    sites.sell()
    until(lambda: sites.relay.is_holding)
    has(sites.branch, unfenced, [(0,)])
    sites.office.run("INSERT INTO note VALUES (1, 'sold')")
    has(sites.branch, "SELECT words FROM note", [("sold",)])
    sites.relay.release()
    until(lambda: sites.relay.has_delivered)
    assert sites.relay.is_refused
    sites.have(99)


@contextmanager
def unread_branch(sites, monkeypatch):
    """Bring both databases to 99, keep the hub from reading the branch's further changes, and stop it at the end."""
    sites.sell()
    sites.have(99)
    sites.become_healthy()
    clock.sleep(1)
    apply = PageReader._apply

    def skip_branch(reader, method, page, position):
        return apply(reader, method, Page() if reader._system == "branch" else page, position)

    with monkeypatch.context() as patches:
        patches.setattr(PageReader, "_apply", skip_branch)
        yield
        sites.running.stop()


def lose_log(branch, kind, request):
    if kind == "sqlite":
        branch.run("DELETE FROM crdtsync_branch_changes")
    elif kind == "postgres":
        postgres.drop_slots(branch.url)
    else:
        mysql.purge_log(request.getfixturevalue("mariadb_server").url())


@long
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_a_return_in_a_lost_log_counts_although_a_delivery_has_cancelled_it(sites, kind, request, monkeypatch, caplog):
    sites.prepare(kind, verify="true").start()
    with unread_branch(sites, monkeypatch):
        sites.branch.run("UPDATE stock SET quantity = quantity + 1")
        sites.sell()
        has(sites.branch, QUANTITY, [(99,)])
    lose_log(sites.branch, kind, request)
    sites.start(99)
    sites.sell()
    sites.have(98)
    assert GONE_BACK not in caplog.text


@long
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
@pytest.mark.parametrize("entity", ["", "partitions = 2"])
def test_a_delivery_that_is_lost_with_its_number_is_asked_about(sites, kind, entity, request, monkeypatch):
    sites.prepare(kind, verify="true", entity=entity).start()
    with unread_branch(sites, monkeypatch):
        numbers = sites.branch.run("SELECT hub, system_name, counter FROM crdtsync_hubs WHERE counter < 0")
        sites.sell()
        sites.have(98)
    sites.branch.run("UPDATE stock SET quantity = 99")
    for *names, number in numbers:
        hub, writer = (name.decode() if isinstance(name, bytes) else name for name in names)
        sites.branch.run(
            f"UPDATE crdtsync_hubs SET counter = {number} WHERE hub = '{hub}' AND system_name = '{writer}'"
        )
    lose_log(sites.branch, kind, request)
    sites.start(quantity=None)
    store = sites.running.pipeline.state
    until(lambda: list(views.conflicts_of_hub(store, status="open")), 60)
    assert [each.rows(QUANTITY) for each in (sites.office, sites.branch)] == [[(98,)], [(99,)]]
    (question,) = views.conflicts_of_hub(store, status="open")
    assert GONE_BACK in question["cause"]
    actions.resolve(store, question["id"], side="office", by="dana", reason="The branch was restored.")
    sites.have(98)
    sites.sell()
    sites.have(97)


def test_a_fence_without_an_answer_does_not_hide_a_number_that_has_gone_back(sites, monkeypatch, caplog):
    sites.prepare("sqlite", verify="true").start()
    sites.running.stop()
    sites.branch.run("UPDATE crdtsync_hubs SET counter = counter + 1 WHERE counter < 0")
    fence = SQLiteNumbers.fence

    def lose_answer(numbers, *arguments):
        with numbers._database.writing() as db:
            delivery_numbers.fence(db.rows, *arguments)
        if numbers._database.file_name.endswith(sites.branch.path.name):
            monkeypatch.setattr(SQLiteNumbers, "fence", fence)
        raise Unavailable("The connection was lost.")

    monkeypatch.setattr(SQLiteNumbers, "fence", lose_answer)
    sites.start()
    sites.sell()
    sites.have(99)
    assert caplog.text.count(GONE_BACK) == 1
