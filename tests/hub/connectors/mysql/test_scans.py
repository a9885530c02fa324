"""Scans and checksums, whatever the table's key."""

import pytest

from crdtsync.hub.connectors.mysql import paging, snapshot
from tests.hub.connectors.mysql.support import flow

ROWS = "('b', 2, 'x'), ('A', 2, 'x'), ('b', 1, 'x'), ('é', 1, 'x'), ('Z', 3, 'x')"


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 2)


def pages_of(connector, position=None):
    return list(connector.scan(connector.flows[0], position))


def keys(pages):
    return sorted((event.data["a"], event.data["b"]) for page in pages for event in page.events)


@pytest.mark.parametrize(
    ("columns", "resumes"),
    [
        ("a varchar(3) CHARACTER SET latin1, b int, c text, PRIMARY KEY (a, b)", True),
        ("a enum('Z', 'é', 'b', 'A'), b int, c text, PRIMARY KEY (a, b)", False),
        ("a text, b int, c text", False),
    ],
)
def test_a_scan_has_each_row_once(site, columns, resumes):
    site.run(f"CREATE TABLE items ({columns}); INSERT INTO items VALUES {ROWS}")
    connector = site.connector(flow("items", key=["a", "b"]))
    pages = pages_of(connector)
    assert keys(pages) == sorted(site.run("SELECT a, b FROM items"))
    assert [len(page.events) for page in pages] == [2, 2, 1]
    assert keys(pages_of(connector, pages[0].position)) == keys(pages[1:] if resumes else pages)


def test_large_rows_make_short_pages(site, monkeypatch):
    monkeypatch.setattr(paging, "PAGE_BYTES", 100)
    site.run("CREATE TABLE items (id int PRIMARY KEY, c text); INSERT INTO items VALUES (3, ''), (4, ''), (5, '')")
    site.run("INSERT INTO items VALUES (1, REPEAT('x', 100)), (2, REPEAT('x', 100))")
    pages = pages_of(site.connector(flow("items")))
    assert [[event.data["id"] for event in page.events] for page in pages] == [[1], [2], [3], [4, 5], []]


def test_a_checksum_shows_the_smallest_change(site):
    site.run("CREATE TABLE items (id int PRIMARY KEY, a varchar(9), b varchar(9), f float, t text, j json)")
    site.run("INSERT INTO items VALUES (1, 'a', NULL, 1.2345678, NULL, '[1]')")
    connector = site.connector(flow("items", "out"))
    checksum = connector.read_range(connector.flows[0], None, None, "").checksum
    changes = ["a = 'A'", "a = 'A '", "b = 'NULL'", "a = b, b = 'A '", "f = 1.2345679", "t = ''", "j = '[2]'"]
    for change in changes:
        assert connector.read_range(connector.flows[0], None, None, checksum).events is None
        site.run(f"UPDATE items SET {change}")
        found = connector.read_range(connector.flows[0], None, None, checksum)
        assert found.events, change
        checksum = found.checksum
