"""Once `hub forget` calls the store erased, no file of any node has the person."""

import pytest

import crdtsync
from crdtsync.errors import DiskFull, TableFailed
from crdtsync.hub.operations import actions
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

pytestmark = pytest.mark.threads

EMAILS = (b"c2@example.com", b"moved@example.com")


def holders(folder):
    found = []
    for file in filter(lambda each: each.is_file(), folder.rglob("*")):
        content = file.read_bytes()
        found += [file.name for email in EMAILS if email in content]
    return found


def own_row(site, **options):
    row = actions.forget(site.store, "customer", "2", **options)[0]
    return row["status"], row["detail"]


@pytest.mark.parametrize("options", [(), ("--two-way",)], ids=["one-way", "two-way"])
def test_the_log_the_table_and_the_query_index_lose_every_version(shop, tmp_path, options):
    site = shop(*options).start({})
    site.delivers(1, 2, 3)
    node = site.running.node
    node.index("customer", "email")
    node.local.store.checkpoint()
    site.erp.run("UPDATE customer SET email = 'moved@example.com' WHERE id = 2")
    has(site.crm, "SELECT email FROM customer WHERE id = 2", [("moved@example.com",)])
    assert len(node.sql("select email from customer")) == 3
    assert len(set(holders(tmp_path / "hub-node"))) >= 3
    site.erp.run("DELETE FROM line WHERE id = 200", "DELETE FROM invoice WHERE id = 20")
    has(site.crm, "SELECT count(*) FROM invoice", [(2,)])

    assert own_row(site)[0] == "erased"
    assert holders(tmp_path / "hub-node") == []
    assert len(node.sql("select email from customer")) == 2


@pytest.mark.long
def test_every_member_is_purged_with_or_without_a_hub(shop, hub, tmp_path, monkeypatch):
    site = shop()
    config = site.config({})
    with (
        crdtsync.open(tmp_path / "a", name="a", listen="127.0.0.1:0") as a,
        crdtsync.open(tmp_path / "b", name="b", listen="127.0.0.1:0", join=[a.address]) as b,
    ):
        first = hub(config, node=a)
        site.store = first.pipeline.state
        site.delivers(1, 2, 3)
        b.wait_for(a.token(), 30)
        assert holders(tmp_path / "b")
        with monkeypatch.context() as patch:
            patch.setattr(b, "compact", lambda: 1 / 0)
            status, detail = own_row(site)
        assert status == "manual" and "The node b runs no hub" in detail
        assert own_row(site)[0] == "erased" and holders(tmp_path / "b") == []

        hub(config, node=b).stop()
        until(lambda: site.store.rows.get(state.HEARTBEATS + "b"))
        b.lwwregister("note").set(EMAILS[0].decode())
        b.delete("note")
        status, detail = own_row(site, wait=3)
        assert status == "pending" and "files of b have" in detail
        second = hub(config, node=b)
        assert own_row(site)[0] == "erased"
        assert holders(tmp_path / "a") == holders(tmp_path / "b") == []
        first.stop()
        second.stop()


def test_files_that_cannot_be_rewritten_are_not_called_erased(shop, tmp_path, monkeypatch):
    site = shop().start({})
    site.delivers(1, 2, 3)
    (tmp_path / "hub-node" / "table.mdb.damaged").touch()
    errors = [TableFailed("It cannot be compacted.", hint="Stop it."), DiskFull("There is no room.")]

    def compact():
        raise errors.pop()

    monkeypatch.setattr(site.running.node, "compact", compact)
    status, detail = own_row(site)
    assert status == "manual" and not errors
    assert "It cannot be compacted. Stop it." in detail and "table.mdb.damaged" in detail
