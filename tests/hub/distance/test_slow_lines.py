"""Rows cross a line on which a full page, or even one row, takes longer than the system's `timeout`."""

import os
from contextlib import closing

import pytest

from crdtsync.hub import parse
from crdtsync.hub.config.checks import new_connector
from tests.hub.connectors.mysql.support import flow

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
