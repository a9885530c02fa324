"""A consumer that drops repeats by their ids or versions takes what a restored hub delivers again."""

import pytest

from crdtsync.devtools.hub_sim.systems.queue import Queue
from crdtsync.hub.operations import actions
from tests.hub.losses.site import execute, flow, rows

pytestmark = pytest.mark.long


def kept_name(feed):
    """Return the name in the first message with the highest version.  No id or version may have two contents."""
    writes = [message.write for message in feed.messages]
    for tags in [write.id for write in writes], [write.version for write in writes]:
        assert len({(tag, write.data["name"]) for tag, write in zip(tags, writes, strict=True)}) == len(set(tags))
    assert [write.id for write in writes].count(writes[-1].id) == 1
    return max(writes, key=lambda write: write.version).data["name"]


@pytest.mark.parametrize("deliver", ["", 'deliver = "changes"'])
@pytest.mark.parametrize("had_backfill", [False, True])
def test_a_resent_record_outranks_the_lost_versions_and_not_the_next_change(site, deliver, had_backfill):
    erp, feed = site.database("erp"), Queue(site.network)
    site.network["feed"] = feed
    flows = flow("erp", "in") + flow("feed", "out", f'name = "feed"\nbackfill = true\n{deliver}')
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flows)
    backup = site.cluster.backup("a")
    if had_backfill:
        actions.backfill(site.store, "feed")
        site.wait(2)
    for name in "Torch", "Light":
        execute(erp, f"UPDATE items SET name = '{name}'")
        site.wait(5)
        assert kept_name(feed) == name
        site.kill("a")
        execute(erp, "UPDATE items SET name = 'Lamp'")
        site.cluster.restore("a", backup)
        site.start(flows)
        site.wait(5)
        assert kept_name(feed) == "Lamp"


def test_a_resent_deletion_does_not_pass_the_gate_as_a_recent_one(site):
    erp, copy = site.database("erp"), site.database("copy")
    flows = flow("erp", "in") + flow("copy", "out", "verify = false\ndeletes_max = 0")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 50)")
    site.start(flows)
    execute(erp, "DELETE FROM items WHERE id = '1'")
    site.wait(5)
    copy.is_up = False
    execute(erp, "UPDATE items SET price = 51")
    site.wait(2)
    backup, copy.is_up = site.cluster.backup("a"), True
    execute(erp, "UPDATE items SET price = 52")
    site.wait(10)
    site.kill("a")
    execute(copy, "INSERT INTO items VALUES ('1', 'Rug', 5)")
    site.cluster.restore("a", backup)
    site.start(flows)
    site.question()
    assert rows(copy) == [("1", "Rug", 5), ("2", "Desk", 52)]
