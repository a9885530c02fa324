"""The sessions that the connectors of one system share."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg2
import pymysql
import pytest

from crdtsync.hub.connectors.mysql import database as mysql
from crdtsync.hub.connectors.postgres import database as postgres
from crdtsync.hub.connectors.sql.fences import Fence
from crdtsync.hub.kit.duties import Duty, current_duty
from crdtsync.hub.kit.terms import Term
from tests.hub.helpers import until

OUTAGES = (psycopg2.OperationalError, pymysql.OperationalError)


class Far:
    """A database behind a line, with the connectors' handles on it."""

    def __init__(self, kind, sites, stack):
        self.is_postgres, self.line, self.direct = kind == "postgres", sites.line, sites.far
        self._folder, self._stack = sites.file.parent, stack

    def connect(self, term=None, system="far", **settings):
        url, fence = self.line.through(self.direct.url), Fence(system, term=lambda: term)
        if self.is_postgres:
            db = postgres.Database(postgres.Settings(dsn=url, **settings), fence, self._folder)
        else:
            db = mysql.Database(mysql.Settings(url=url, **settings), self._folder, fence)
        return self._stack.enter_context(closing(db))

    def session_of(self, db):
        return db.one("SELECT pg_backend_pid()" if self.is_postgres else "SELECT CONNECTION_ID()")

    def has_session(self, number):
        sessions = "pg_stat_activity WHERE pid" if self.is_postgres else "information_schema.processlist WHERE id"
        return bool(self.direct.rows(f"SELECT 1 FROM {sessions} = {number}"))


@pytest.fixture(params=["postgres", "mariadb", pytest.param("mysql", marks=pytest.mark.long)])
def far(request, two_sites):
    with ExitStack() as stack:
        yield Far(request.param, two_sites(request.param), stack)


def test_connectors_take_turns_on_one_session_which_the_last_one_closes(far):
    connectors = [far.connect() for _ in range(10)]
    assert len(set(map(far.session_of, connectors))) == 1
    assert far.line.total.trips <= len(connectors) + 3, far.line.total
    for db in connectors:
        db.close()
    until(lambda: not far.line.connections())


def test_a_transaction_keeps_its_session_to_itself(far):
    writer, reader = far.connect(), far.connect()
    writer.query("BEGIN")
    own = far.session_of(writer)
    assert far.session_of(reader) != own == far.session_of(writer)
    writer.query("COMMIT")
    assert far.session_of(reader) == own


@pytest.mark.parametrize("connections", [4, 6])
def test_background_work_leaves_a_session_for_deliveries(far, connections):
    may_end, holders = threading.Event(), []

    def work(db):
        with db.held():
            holders.append(db)
            may_end.wait()

    def deliver(db):
        current_duty.set(Duty.DELIVERY)
        return db.one("SELECT 1")

    writer, *others = (far.connect(connections=connections) for _ in range(9))
    with ThreadPoolExecutor(9) as threads, ExitStack() as stack:
        stack.callback(may_end.set)
        threads.map(work, others)
        until(lambda: len(holders) >= connections - 2)
        assert threads.submit(deliver, writer).result() == 1
        assert len(holders) == connections - 2
    assert len(holders) == len(others) and far.line.total.most_open == connections - 1


def test_a_stream_shares_the_limit_with_one_that_a_stopped_hub_has_left_open(far):
    def open_stream(db):
        if far.is_postgres:
            stack.enter_context(db.replication(is_stream=True))
        else:
            db.open_for_log(is_stream=True)

    def hold_all_places():
        with ExitStack() as holding:
            for _ in range(3):
                holding.enter_context(far.connect().held())

    old, new = far.connect(), far.connect()
    with ExitStack() as stack:
        hold_all_places()
        open_stream(old)
        open_stream(new)
        old.close()
        hold_all_places()
    assert far.line.total.most_open == 4


def test_a_connector_whose_session_is_lost_fails_until_it_is_closed(far):
    db = far.connect()
    number = far.session_of(db)
    far.direct.run(f"SELECT pg_terminate_backend({number})" if far.is_postgres else f"KILL {number}")
    until(lambda: not far.line.connections())
    assert far.connect().one("SELECT 1") == 1
    for _ in range(2):
        with pytest.raises(OUTAGES):
            db.one("SELECT 1")
    db.close()
    assert db.one("SELECT 1") == 1


def test_a_session_that_only_the_hub_has_lost_is_ended_on_the_server(far, monkeypatch):
    db = far.connect()
    number, session = far.session_of(db), db.session
    with closing(session), monkeypatch.context() as patch:
        patch.setattr(session, "fileno", lambda: None)
        patch.setattr(session, "close", lambda: None)  # the server does not hear of it
        assert far.session_of(far.connect()) != number
        until(lambda: not far.has_session(number))


def test_a_session_is_fenced_for_the_role_that_it_works_for_now(far):
    """There are more roles than sessions, as with partitions."""
    roles = [far.connect(Term(f"role{number}", 10 - number)) for number in range(4)]
    first, *_, last = map(far.session_of, roles)
    assert first == last
    far.connect(Term("role0", 20), system="successor").one("SELECT 1")
    assert far.has_session(last)
    far.connect(Term("role3", 8), system="successor").one("SELECT 1")
    until(lambda: not far.has_session(last))


@pytest.mark.long
def test_the_server_ends_sessions_on_a_silent_line_whatever_they_hold(far):
    far.direct.run("CREATE TABLE a (id int PRIMARY KEY)", "CREATE TABLE b (id int)", "INSERT INTO a VALUES (1)")
    statements = [
        ["BEGIN", "UPDATE a SET id = 2"],
        ["BEGIN", "LOCK TABLE b"] if far.is_postgres else ["LOCK TABLES b WRITE"],
        ["SELECT 1"],
    ]
    numbers = []
    with ExitStack() as stack:
        for script in statements:
            stack.enter_context((db := far.connect(timeout=2)).held())
            numbers.append(far.session_of(db))
            for statement in script:
                db.query(statement)
        far.line.silence()
        until(lambda: not any(map(far.has_session, numbers)))
        assert far.direct.rows("SELECT id FROM a") == [(1,)]
        far.line.heal()


@pytest.mark.long
def test_an_idle_session_outlasts_the_limit_for_silence(far):
    if far.is_postgres:
        far.direct.run(f"ALTER DATABASE {far.direct.url.rpartition('/')[2]} SET idle_session_timeout = 2000")
    db = far.connect(timeout=2)
    number = far.session_of(db)
    far.direct.run("SELECT pg_sleep(4)" if far.is_postgres else "DO SLEEP(4)")
    assert far.session_of(db) == number
