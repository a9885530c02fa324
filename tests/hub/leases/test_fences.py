"""A node that has lost its role cannot write to a real database, and does not hold up its successor.

To a server, a connector that stands still within a transaction is a frozen node.  Its term does not end here, so only
the database can stop it.
"""

from contextlib import ExitStack, closing

import pymysql
import pytest

from crdtsync.hub import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.kit.terms import Term, TermOver, current_term
from crdtsync.hub.runtime.coordination import ByMajority
from crdtsync.hub.stages.core.pipeline import Pipeline
from tests.hub.ids.databases import MariaDB, Postgres, SQLite, hub_file
from tests.system.integration.waiting import until

SERVERS = [pytest.param(kind, marks=pytest.mark.long) for kind in ("postgres", "mariadb", "mysql")]
everywhere = pytest.mark.parametrize("database", ["sqlite", *SERVERS], indirect=True)
on_servers = pytest.mark.parametrize("database", SERVERS, indirect=True)


@pytest.fixture
def database(request, tmp_path):
    if request.param == "sqlite":
        made = SQLite("erp", tmp_path)
    elif request.param == "postgres":
        made = Postgres("erp", request.getfixturevalue("postgres_dsn"))
    else:
        made = MariaDB("erp", request.getfixturevalue(f"{request.param}_url"))
    made.create()("INSERT INTO customers (name) VALUES ('first')")
    return made


@pytest.fixture
def connector(database):
    """`connector(token)` makes one for a term."""
    with ExitStack() as stack:

        def make(token, *, role="hub/erp", is_leased=True, direction="both"):
            config = parse(hub_file(database, entity="", directions={"erp": direction}))
            made = stack.enter_context(closing(new_connector(config, "erp")))
            made.term = Term(role, token, is_leased=is_leased)
            return made

        yield make


def rename(connector, name):
    (result,) = connector.write(connector.flows[0], [Write("1", {"id": "1"}, {"name": name}, {"name": name})])
    assert result.status == "ok"


@on_servers
@pytest.mark.parametrize("is_leased", [True, False], ids=["leases", "majority"])
def test_a_successor_ends_the_transaction_of_a_frozen_node(database, connector, is_leased):
    frozen = connector(1, is_leased=is_leased)
    with pytest.raises(Unavailable), frozen.transaction():
        rename(frozen, "stale")
        rename(connector(2, is_leased=is_leased), "new")
        assert database.names() == ["new"]
    assert database.names() == ["new"]


@everywhere
def test_an_earlier_token_is_refused_even_after_the_successor_has_gone(database, connector):
    earlier, later = connector(1), connector(2)
    rename(earlier, "old")
    rename(later, "new")
    later.close()
    with pytest.raises(Unavailable):
        rename(earlier, "stale")
    earlier.close()
    with pytest.raises(TermOver) as refusal:
        rename(earlier, "stale")
    assert database.names() == ["new"]
    database(str(refusal.value).partition("run: ")[2])
    earlier.close()
    rename(earlier, "advised")
    assert database.names() == ["advised"]


@everywhere
def test_a_term_that_ends_within_a_transaction_commits_nothing(database, connector):
    frozen = connector(1)
    with pytest.raises(TermOver), frozen.transaction():
        rename(frozen, "stale")
        frozen.term.end()
    assert database.names() == ["first"]


@on_servers
def test_the_sessions_of_the_same_term_and_of_other_roles_stay(database, connector):
    working = connector(1)
    with working.transaction():
        rename(working, "kept")
        for other in (connector(1), connector(2, role="hub/other")):
            assert other.catalogue().table("customers") is not None
    assert database.names() == ["kept"]


@on_servers
def test_a_hub_that_knows_of_no_other_ends_no_session(database, connector, crdtsync_cluster):
    """It may be a member that has just joined and has no heartbeats yet, or run on a copy of another's directory."""
    config = parse(hub_file(database, entity=""))
    store = Pipeline(crdtsync_cluster(2)[0], config).state
    working, newcomer = connector(0), connector(0)
    working.term, newcomer.term = (ByMajority(store, config).terms(set(), set())["erp"] for _ in range(2))
    with working.transaction():
        rename(working, "kept")
        assert newcomer.catalogue().table("customers") is not None
    assert database.names() == ["kept"]


@pytest.mark.parametrize("database", SERVERS[1:], indirect=True)
def test_the_majority_rule_kills_nothing_through_a_proxy(database, connector, monkeypatch):
    """ProxySQL greets with an id of its own, and takes that of a KILL for one of those."""
    monkeypatch.setattr(pymysql.connections.Connection, "thread_id", lambda _: 0)
    working = connector(1, is_leased=False)
    with working.transaction():
        rename(working, "kept")
        assert connector(2, is_leased=False).catalogue().table("customers") is not None
    assert database.names() == ["kept"]


@pytest.mark.parametrize("database", SERVERS[:1], indirect=True)
@pytest.mark.parametrize("privilege", ["SELECT ON pg_locks", "EXECUTE ON FUNCTION pg_advisory_lock_shared(int8)"])
def test_the_majority_rule_needs_no_privilege_for_the_fence(database, connector, privilege):
    role = f"plain_{privilege.split()[0].lower()}"
    database(f"CREATE ROLE {role} LOGIN; GRANT ALL ON customers TO {role}; REVOKE {privilege} FROM PUBLIC")
    database.settings = database.settings.replace("postgres@", f"{role}@")
    rename(connector(1, is_leased=False, direction="out"), "written")
    assert database.names() == ["written"]


@on_servers
def test_a_successor_takes_over_the_log_of_a_frozen_node(database, connector):
    frozen = connector(1, is_leased=False, direction="in").stream(None)
    position = next(frozen).position
    database("INSERT INTO customers (name) VALUES ('second')")
    with closing(connector(2, is_leased=False, direction="in").stream(position)) as pages:
        until(lambda: any(event.data["name"] == "second" for event in next(pages).events), 90)
    with pytest.raises(Unavailable):
        until(lambda: not next(frozen), 90)


@pytest.mark.long
@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_the_slot_of_another_hub_is_not_taken(connector):
    with closing(connector(1, direction="in").stream(None)) as pages:
        next(pages)
        with pytest.raises(Unavailable, match="Another process reads the slot"):
            next(connector(2, role="another/erp", direction="in").stream(None))
        assert not next(pages).events


@on_servers
def test_check_names_the_grant_for_the_table_of_tokens(database, connector):
    administrator = type(database)("erp", getattr(database, "dsn", None) or database.url)
    if isinstance(database, Postgres):
        administrator("CREATE ROLE clerk LOGIN; GRANT ALL ON customers TO clerk")
        administrator("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    else:
        administrator("CREATE USER clerk@'127.0.0.1'; GRANT ALL ON customers TO clerk@'127.0.0.1'")
    database.settings = database.settings.replace("postgres@", "clerk@").replace("root@", "clerk@")
    (problem,) = connector(1, is_leased=False, direction="out").check_fence()
    administrator(problem.message.partition("Run: ")[2])
    assert connector(2, is_leased=False, direction="out").check_fence() == []
    rename(connector(3, direction="out"), "granted")


def test_a_thread_whose_term_is_over_stores_nothing(crdtsync_cluster):
    (node,) = crdtsync_cluster(1)
    pipeline, term = Pipeline(node, parse("[entities.item]")), Term("hub/erp", 1)
    mark = current_term.set(term)
    try:
        with pytest.raises(TermOver), pipeline.work() as work:
            work.late["position"] = 1
            term.end()
    finally:
        current_term.reset(mark)
    assert pipeline.state.rows.get("position") is None
