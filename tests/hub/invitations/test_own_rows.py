"""What a real site's node keeps on its disk, and what its certificate is good for."""

import pytest
from msgspec.structs import replace

from crdtsync.config import site_buckets
from crdtsync.errors import Denied, JoinError
from crdtsync.node.node import Node
from tests.hub.helpers import until
from tests.hub.invitations.office import Office
from tests.hub.relay.scanning import has_text
from tests.hub.whole_databases.databases import SQLite, has, status_of

pytestmark = pytest.mark.long

OURS, THEIRS = "qzv81xk4@leeds.example", "j7wp30dy@york.example"


def files_with(folder, text):
    return [file.name for file in folder.rglob("*") if file.is_file() and has_text(file.read_bytes(), text)]


def test_no_file_has_a_foreign_row_nor_one_that_has_left(tmp_path):
    erp, till = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "leeds.db")
    erp.run("CREATE TABLE customers (id INTEGER PRIMARY KEY, branch INTEGER, email TEXT)")
    erp.run(f"INSERT INTO customers VALUES (1, 7, '{OURS}'), (2, 8, '{THEIRS}')")
    with Office(tmp_path, erp, ("--two-way",)) as office:
        site = office.start().run_site(office.invite("leeds", "--where", "branch = 7"))
        has(till, "SELECT email FROM customers", [(OURS,)])
        assert files_with(tmp_path / "leeds", OURS) and not files_with(tmp_path / "leeds", THEIRS)
        erp.run("UPDATE customers SET branch = 8")
        has(till, "SELECT email FROM customers", [])
        until(lambda: not files_with(tmp_path / "leeds", OURS), 60, every=1)
        assert site.node.buckets() == list(site_buckets("leeds"))


@pytest.mark.parametrize(
    ("asked", "words"),
    [({"role": "member", "buckets": ()}, "to be a member"), ({"buckets": site_buckets("york")}, "for other buckets")],
    ids=["member", "buckets"],
)
def test_a_site_that_asks_for_more_is_refused_and_named(office, tmp_path, asked, words):
    settings, _ = office.join(office.invite())

    def is_named():
        with pytest.raises((Denied, JoinError)):
            Node(tmp_path / "other", replace(settings.config, join_timeout=3.0, **asked))
        return any(f"the site leeds asks {words}" in text for text in status_of(office.hub)["warnings"])

    until(is_named, 60, every=1)
    assert "leeds" not in office.node.members()
