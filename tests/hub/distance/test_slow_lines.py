"""Rows cross a line on which a full page, or even one row, takes longer than the system's `timeout`."""

import os
from contextlib import closing

import pytest

from crdtsync.hub import parse
from crdtsync.hub.config.checks import new_connector
from tests.hub.connectors.mysql.support import flow
from tests.hub.helpers import until

pytestmark = pytest.mark.long

BITS_PER_SECOND = 16e6
SHAPES = {"many rows": [40_000] * 200, "one large row": [10, 8_000_000, 10]}  # each takes four seconds


@pytest.fixture(params=["postgres", "mariadb", "mysql"])
def kind(request):
    return request.param


@pytest.fixture(params=SHAPES)
def notes(request):
    return {id: os.urandom(size // 2).hex() for id, size in enumerate(SHAPES[request.param], 1)}


def create(database, kind, key="PRIMARY KEY"):
    database.run(f"CREATE TABLE notes (id int {key}, body {'text' if kind == 'postgres' else 'longtext'})")


def fill(database, notes):
    database.run("INSERT INTO notes VALUES " + ", ".join(f"({id}, '{body}')" for id, body in notes.items()))


def far_connector(sites, kind):
    setting = 'type = "postgres"\ndsn' if kind == "postgres" else 'type = "mysql"\nurl'
    text = f'[systems.erp]\n{setting} = "{sites.line.through(sites.far.url)}"\ntimeout = 1\n{flow("notes", "out")}'
    return closing(new_connector(parse(text, sites.file), "erp"))


def verified(connector):
    pages = [connector.read_range(connector.flows[0], None, None, "")]
    while pages[-1].end is not None:
        pages.append(connector.read_range(connector.flows[0], pages[-1].end, None, ""))
    return pages


def scanned(connector):
    return list(connector.scan(connector.flows[0], None))


@pytest.mark.parametrize(("read", "key"), [(scanned, "PRIMARY KEY"), (scanned, ""), (verified, "PRIMARY KEY")])
def test_a_table_is_read_over_a_slow_line(two_sites, kind, notes, read, key):
    sites = two_sites(kind, bits_per_second=BITS_PER_SECOND)
    create(sites.far, kind, key)
    fill(sites.far, notes)
    with far_connector(sites, kind) as connector:
        rows = [(event.data["id"], hash(event.data["body"])) for page in read(connector) for event in page.events]
    assert rows == [(id, hash(body)) for id, body in notes.items()]


def start_with_short_timeout(sites, *, from_far):
    sites.init(from_far=from_far)
    far_url = f'{sites.line.through(sites.far.url)}"'
    text = sites.file.read_text()
    assert far_url in text
    sites.file.write_text(text.replace(far_url, f"{far_url}\ntimeout = 2"))
    sites.start()


def wait_for_notes(sites):
    until(lambda: sites.agree_on("SELECT id, md5(body) FROM notes ORDER BY id"), 90, every=0.3)


def test_a_first_copy_and_its_deletion_reach_a_target_behind_a_slow_line(two_sites, kind, notes):
    sites = two_sites(kind, bits_per_second=BITS_PER_SECOND)
    create(sites.near, kind)
    fill(sites.near, notes)
    start_with_short_timeout(sites, from_far=False)
    wait_for_notes(sites)
    sites.start()
    sites.near.run("DELETE FROM notes WHERE id BETWEEN 2 AND 99")  # the hub reads the rows, to keep a copy
    wait_for_notes(sites)


@pytest.mark.parametrize("from_far", [False, True])
def test_a_large_transaction_crosses_a_slow_line(two_sites, kind, notes, from_far):
    sites = two_sites(kind, bits_per_second=BITS_PER_SECOND)
    source = sites.far if from_far else sites.near
    create(source, kind)
    fill(source, {0: ""})
    start_with_short_timeout(sites, from_far=from_far)
    wait_for_notes(sites)
    fill(source, notes)
    wait_for_notes(sites)


def test_postgres_hears_from_a_stream_that_is_busy_with_one_transaction(two_sites, notes):
    """The server's request for a sign of life waits behind the rows."""
    sites = two_sites("postgres", bits_per_second=BITS_PER_SECOND / 3)
    create(sites.far, "postgres")
    fill(sites.far, {0: ""})
    ((name,),) = sites.far.run("SELECT current_database()")
    sites.far.run(f"ALTER DATABASE {name} SET wal_sender_timeout = '6s'")
    start_with_short_timeout(sites, from_far=True)  # or the hub would raise that limit
    wait_for_notes(sites)
    sender = f"SELECT active_pid FROM pg_replication_slots WHERE database = '{name}'"
    before = sites.far.run(sender)
    fill(sites.far, notes)
    wait_for_notes(sites)
    assert sites.far.run(sender) == before
