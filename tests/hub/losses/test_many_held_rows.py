"""One answer settles an incident in which a whole table is held.  With `-s`, the test prints what each phase costs.

The node has a directory, since a simulated disk would be part of the measured memory.
"""

import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

import crdtsync
from crdtsync import backup
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from tests.hub.helpers import until
from tests.hub.ids.databases import SQLite
from tests.hub.losses.site import flow
from tests.lengths import long_cases

pytestmark = [pytest.mark.long, pytest.mark.threads, pytest.mark.timeout(3600)]

ROWS = long_cases(100_000, at_least=1000)
GROWTH_MAX = 800 << 20  # bytes.  Most is for one two-way transaction, of up to 50,000 records with 10 kB each
ENTITY = '[entities.items]\nfields = { name = "lww", quantity = { merge = "sum", type = "integer" } }\n'
FILL = f"""
    WITH RECURSIVE ids(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {ROWS})
    INSERT INTO items SELECT id, 'Lamp', 100 FROM ids
"""


def private_memory():
    """Return the bytes that the process uses, without the mapped files, which the kernel can take back."""
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) << 10


@contextmanager
def measured(phase):
    ended, samples, began = threading.Event(), [private_memory()], time.process_time()

    def sample():
        while not ended.wait(0.2):
            samples.append(private_memory())

    threading.Thread(target=sample, daemon=True).start()
    try:
        yield
    finally:
        ended.set()
    seconds, peak = time.process_time() - began, max(samples)
    print(f"{phase}, {ROWS:,} rows: {seconds:.1f} s of processor time, {samples[0] >> 20} to {peak >> 20} MiB")
    assert peak - samples[0] < GROWTH_MAX


def wait_until(condition):
    until(condition, 3000, every=1)


def test_one_answer_settles_many_rows_in_bounded_memory(tmp_path):
    erp, branch = both = [SQLite(name, tmp_path) for name in ("erp", "branch")]
    for database in both:
        database("CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, quantity INTEGER)")
    erp(FILL)
    text = ENTITY + "".join(f"[systems.{each.name}]\n{each.settings}\n" for each in both) + flow("erp") + flow("branch")
    config = crdtsync.hub.parse(text, tmp_path / "hub.toml")

    def branch_has(condition):
        return branch(f"SELECT count(*) FROM items WHERE {condition}") == [(ROWS,)]

    with measured("the first copy"), crdtsync.open(tmp_path / "lost") as node, crdtsync.hub.run(node, config) as hub:
        wait_until(lambda: branch_has("quantity = 100") and status(hub.pipeline.state)["healthy"])
        node.backup(tmp_path / "backup")
        erp("UPDATE items SET name = 'Torch' WHERE id = 1")  # its delivery shows the hub that it was restored
        wait_until(lambda: branch("SELECT name FROM items WHERE id = 1") == [("Torch",)])
    erp("UPDATE items SET quantity = 90")
    backup.restore(tmp_path / "backup", tmp_path / "restored", new_cluster=True)
    with crdtsync.open(tmp_path / "restored") as node, crdtsync.hub.run(node, config) as hub:
        store = hub.pipeline.state
        with measured("the comparison"):
            wait_until(lambda: list(views.conflict_log(store, status="open")))
        (question,) = views.conflict_log(store, status="open")
        assert question["held"] == {"items": ROWS}
        with measured("the answer"):
            actions.resolve(store, question["id"], side="erp", by="test", reason="Checked.", wait=0)
            wait_until(lambda: branch_has("quantity = 90") and status(store)["healthy"])
    assert branch("SELECT * FROM items") == erp("SELECT * FROM items")
