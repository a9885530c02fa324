"""The hub's sessions override the server's time limits, keep rows out of its log, and understand its refusals."""

import itertools
import uuid
from dataclasses import replace

import pytest

from crdtsync.hub.connector import BrokenReference, TransactionRefused, Unavailable
from crdtsync.hub.kit.row_locks import Locked, RowLocks
from crdtsync.hub.kit.single_requests import Call, SingleRequest
from tests.hub.connectors.test_postgres import put

ROLES = (f"writer{number}" for number in itertools.count())
REFUSING = """
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN IF NEW.name = 'bad' THEN RAISE 'not today' USING ERRCODE = '{code}'; END IF; RETURN NEW; END $$;
    CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON products {deferral} FOR EACH ROW EXECUTE FUNCTION refuse()"""


def new_role(db, attributes=""):
    """Return its name and its DSN."""
    role = next(ROLES)
    db.run(f"CREATE ROLE {role} LOGIN REPLICATION {attributes}; GRANT ALL ON products TO {role}")
    return role, db.dsn.replace("postgres@", f"{role}@")


def at_once(connector, *writes):
    (flow,) = connector.flows
    return connector.write_at_once(SingleRequest([Call(flow, writes)], wanted=[RowLocks(flow, writes, "update")]))


def test_no_time_limit_of_the_role_is_left(db):
    role, dsn = new_role(db)
    settable = "SELECT name FROM pg_settings WHERE name ~ '_timeout$' AND context = 'user'"
    db.run("; ".join(f"ALTER ROLE {role} SET {name} = 4321" for (name,) in db.run(settable)))
    session, left = db.connector(dsn).db, f"{settable} AND setting = '4321'"
    assert len(db.run(settable)) >= 6 and session.query(left) == []
    with session.replication() as cursor:
        cursor.execute(left)
        assert cursor.fetchall() == []


@pytest.mark.parametrize("attributes", ["", "SUPERUSER"])
def test_a_request_that_is_repeated_leaves_no_values_in_the_log(db, postgres_server, attributes):
    db.run("INSERT INTO products (sku) VALUES ('A'), ('B')")
    connector, address = db.connector(new_role(db, attributes)[1], direction="out"), f"$q$ {uuid.uuid4()} $$"
    holder = db.begin("UPDATE products SET price = 1 WHERE sku = 'B'")
    with pytest.raises(Locked):
        at_once(connector, put("A", name=address), put("B", name="b"))
    holder.rollback()
    assert at_once(connector, put("A", name=address), put("missing", name="")) is None
    assert db.run("SELECT count(name) FROM products") == [(0,)]
    assert at_once(connector, put("A", name=address))
    assert db.run("SELECT name FROM products WHERE sku = 'A'") == [(address,)]
    assert address not in (postgres_server.folder / "server.log").read_text()


@pytest.mark.parametrize("is_chosen", [False, True])
def test_a_refused_row_is_not_logged_unless_the_administrator_wants_that(db, postgres_server, is_chosen):
    (role, dsn), value = new_role(db), str(uuid.uuid4())
    db.run(f"GRANT SET ON PARAMETER log_min_messages, log_min_error_statement TO {role}")
    if is_chosen:
        db.run(f"ALTER ROLE {role} SET log_min_messages = warning")
    assert db.write(put("A", price=value), dsn=dsn)[0].status == "rejected"
    assert (value in (postgres_server.folder / "server.log").read_text()) == is_chosen


def test_the_check_says_that_refused_rows_are_logged_until_its_advice_is_followed(db, postgres_server):
    _, dsn = new_role(db)

    def notes(direction="out"):
        connector = db.connector(dsn, direction=direction)
        connector.check()
        return [text for _, text in connector.seen_by_check()]

    def is_logged():
        value = str(uuid.uuid4())
        assert db.write(put("A", price=value), dsn=dsn)[0].status == "rejected"
        return value in (postgres_server.folder / "server.log").read_text()

    (note,) = notes()
    assert "logs the values" in note and "superuser" in note and is_logged() and notes("in") == []
    db.run(note[note.index("GRANT") :])
    for connector in db.opened:  # as at a restart of the hub
        connector.close()
    assert notes() == [] and not is_logged()


@pytest.mark.parametrize("code", ["U0001", "45000", "PT402", "5Z001", "42501", "0A000", "55000", "XX000"])
def test_a_trigger_refuses_a_row_with_any_sqlstate(db, code):
    db.run(REFUSING.format(code=code, deferral=""))
    good, bad = db.write(put("A", name="good"), put("B", name="bad"))
    assert (good.status, bad.status, bad.reason) == ("ok", "rejected", "PostgreSQL refused the row: not today.")


@pytest.mark.parametrize("attributes", ["", "SUPERUSER"])
def test_a_deferred_trigger_refuses_a_transaction_with_any_sqlstate(db, attributes):
    db.run(REFUSING.format(code="U0001", deferral="INITIALLY DEFERRED"))
    connector, bad = db.connector(new_role(db, attributes)[1], direction="out"), put("B", name="bad")
    assert at_once(connector, replace(bad, is_new=True)) is None
    with pytest.raises(TransactionRefused, match="not today"), connector.transaction():
        connector.write(connector.flows[0], [bad])
    with connector.transaction():
        with pytest.raises(BrokenReference, match="not today"), connector.deferring():
            connector.write(connector.flows[0], [bad])
        assert connector.write(connector.flows[0], [bad])[0].status == "rejected"


@pytest.mark.parametrize("code", ["40001", "55P03", "57014"])
def test_a_trigger_that_asks_for_another_attempt_gets_it(db, code):
    db.run(REFUSING.format(code=code, deferral=""))
    with pytest.raises((Unavailable, Locked), match="not today"):
        db.write(put("B", name="bad"))
