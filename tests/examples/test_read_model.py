"""examples/read_model.py: snapshots, restarts, crashes and deletions."""

import sqlite3
from contextlib import closing

import pytest

import crdtsync
from examples import read_model
from examples.read_model import Catalog
from tests.system.integration.waiting import until


def fill(node, numbers):
    node.update_many({f"product:{number}": {"title": f"p{number}", "cents": number} for number in numbers})


def rows(*numbers):
    return [(f"p{number}", number) for number in numbers]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "catalog.db"


def catch_up(node, path):
    """Start the read model, let it catch up and stop it. Returns the number of changes and the rows."""
    with closing(Catalog(node, path, batch_size=2)) as catalog:
        return catalog.follow(timeout=0), catalog.by_price()


def test_it_resumes_after_a_restart_of_the_node(tmp_path, path):
    with crdtsync.open(tmp_path / "node") as node:
        fill(node, range(5))
        node.map("order:1").update({"title": "not a product"})
        assert catch_up(node, path) == (5, rows(0, 1, 2, 3, 4))
        node.delete("product:1")
        node.map("product:2")["cents"] = 9
    with crdtsync.open(tmp_path / "node") as node:
        assert catch_up(node, path) == (2, [*rows(0, 3, 4), ("p2", 9)])
        assert catch_up(node, path)[0] == 0


def test_it_resumes_on_another_node(crdtsync_cluster, path):
    a, b = cluster = crdtsync_cluster(2)
    fill(a, range(3))
    catch_up(a, path)
    b.wait_for(a.token(), timeout=30)
    b.delete("product:0")
    cluster.wait_converged()
    a.close()
    assert catch_up(b, path) == (1, rows(1, 2))


def test_objects_of_other_types_are_ignored(crdtsync_node, path):
    fill(crdtsync_node, [0])
    crdtsync_node.gcounter("product:0").increment()
    assert catch_up(crdtsync_node, path)[1] == rows(0)
    crdtsync_node.delete("product:0", "gcounter")
    assert catch_up(crdtsync_node, path)[1] == rows(0)


def test_an_expired_product_is_deleted(crdtsync_node, path):
    fill(crdtsync_node, range(2))
    catch_up(crdtsync_node, path)
    crdtsync_node.expire("product:0", 0.01)
    until(lambda: catch_up(crdtsync_node, path)[1] == rows(1), 30)


def test_a_batch_that_sqlite_refuses_is_not_skipped(crdtsync_node, path):
    fill(crdtsync_node, range(3))
    with closing(Catalog(crdtsync_node, path)) as catalog:
        catalog.db.execute("PRAGMA query_only = ON")
        with pytest.raises(sqlite3.OperationalError):
            catalog.follow(timeout=0)
        catalog.db.execute("PRAGMA query_only = OFF")
        assert (catalog.follow(timeout=0), catalog.by_price()) == (3, rows(0, 1, 2))


@pytest.mark.parametrize("batches", [0, 1, 2, 3])
def test_beyond_retention_a_new_snapshot_removes_what_was_deleted(crdtsync_cluster, path, batches):
    """The read model also crashes after applying so many batches, before it commits the last of them."""
    (node,) = crdtsync_cluster(1, feed_retention=0.01, collect_interval=0.01, checkpoint_interval=0.01)
    fill(node, range(7))
    catch_up(node, path)
    node.delete("product:1")
    node.delete("product:6")
    until(lambda: node.consumers()[0].state == "expired", 30)

    with closing(Catalog(node, path, batch_size=2)) as catalog:
        for number in range(batches):
            if number:
                catalog.consumer.commit()
            batch = catalog.consumer.next(timeout=0)
            assert (batch.snapshot, batch.snapshot_start) == (True, number == 0)
            catalog.apply(batch)
            assert set(catalog.by_price()) >= set(rows(0, 2, 3, 4, 5))

    committed = 2 * max(batches - 1, 0)
    assert catch_up(node, path) == (5 - committed, rows(0, 2, 3, 4, 5))


def test_it_runs_as_a_script(capsys):
    read_model.main()
    assert capsys.readouterr().out.splitlines() == [
        "snapshot: 3 changes, [('Mug', 800), ('Teapot', 2500), ('Kettle', 3000)]",
        "resumed: 2 changes, [('Kettle', 1900), ('Teapot', 2500)]",
        "rebuilt: 2 changes, [('Kettle', 1900), ('Teapot', 2500)]",
    ]
