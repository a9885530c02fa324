"""Events that would be used up, ignored, or taken for more than they say."""

import pytest

from crdtsync.devtools.hub_sim.systems import Database
from crdtsync.errors import ConfigError
from crdtsync.hub.config import risks
from crdtsync.hub.operations.check import check
from tests.hub.losses.site import ITEMS, execute, flow, rows


def test_a_newer_message_with_a_version_of_another_scale_is_quarantined(site):
    broker = site.broker("queue")
    site.start(flow("queue", "in"))
    for version, name in (1_800_000_000_000, "Milliseconds"), (1_799_999_999_000, "Late"), (1_800_000_005, "Seconds"):
        broker.send(version, id="1", name=name)
        site.wait(1)
    (letter,) = site.letters()
    assert "1800000005" in letter["reason"] and "one scale of version" in letter["reason"]
    assert site.record("1") == {"name": "Milliseconds"}


def test_a_dry_run_keeps_the_messages_of_a_queue(site):
    broker = site.broker("queue")
    site.start(flow("queue", "in", "dry_run = true"))
    for version, name in enumerate(["Lamp", "Light"], 1):
        broker.send(version, id="1", name=name)
    site.wait(1)
    assert (broker.waiting, site.record("1")) == ([], None)
    site.replay()  # too early
    site.start(flow("queue", "in"))
    site.replay()
    assert (site.record("1"), site.letters()) == ({"name": "Light"}, [])


def test_an_old_row_of_a_flow_without_a_backfill_does_not_revive_a_deleted_record(site):
    erp, archive = site.database("erp"), site.database("archive")
    for database in erp, archive:
        execute(database, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp"))
    execute(erp, "DELETE FROM items")
    site.wait(1)
    site.start(flow("erp") + flow("archive", "in", "backfill = false"))
    execute(archive, "UPDATE items SET price = 11")
    site.wait(3)
    (letter,) = site.letters()
    assert ("items:1 was deleted" in letter["reason"], rows(erp)) == (True, [])
    site.replay()
    site.until(lambda: rows(erp) == [("1", "Lamp", 11)])


@pytest.mark.long
@pytest.mark.parametrize(
    ("direction", "setting"), [("out", ""), ("out", 'map = { name = "name", price = "price" }'), ("both", "")]
)
def test_a_system_that_misses_a_deletion_loses_the_fields_that_the_new_record_lacks(site, direction, setting):
    broker, copy = site.broker("queue"), site.database("copy")
    site.start(flow("queue", "in") + flow("copy", direction, setting))
    broker.send(id="1", name="Lamp", price=10)
    site.until(lambda: rows(copy) == [("1", "Lamp", 10)])
    copy.go_down()
    broker.send(id="1", deleted=True)
    site.wait(1)
    broker.send(id="1", name="Desk")
    site.wait(1)
    copy.come_up()
    site.until(lambda: rows(copy) == [("1", "Desk", None)])


@pytest.mark.long
@pytest.mark.parametrize("direction", ["out", "both"])
def test_a_system_that_has_got_the_deletion_keeps_its_defaults_for_the_new_record(site, direction):
    broker = site.broker("queue")
    copy = site.database(
        "copy", "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, price INTEGER NOT NULL DEFAULT 0)"
    )
    site.start(flow("queue", "in") + flow("copy", direction))
    for message in {"name": "Lamp", "price": 10}, {"deleted": True}, {"name": "Desk"}, {"name": "Mat"}:
        broker.send(id="1", **message)
        site.wait(2)
    assert (rows(copy), site.letters()) == ([("1", "Mat", 0)], [])


@pytest.mark.parametrize(("side", "left"), [("erp", 0), ("hub", 6)])
def test_the_brake_holds_a_burst_of_rows_that_leave_the_filter(site, side, left):
    erp, copy = site.database("erp"), site.database("copy")
    for id in range(12):
        execute(erp, f"INSERT INTO items VALUES ('{id}', 'Lamp', {id % 2})")
    site.start(flow("erp", "in", 'where = "price > `0`"\nexplicit_deletes_max = 3') + flow("copy", "out"))
    execute(erp, "UPDATE items SET name = 'Light'")  # of rows that were outside before, too
    site.until(lambda: [name for _, name, _ in rows(copy)] == ["Light"] * 6 and not site.status(), 2)
    execute(erp, "UPDATE items SET price = 0")
    assert "no longer selects: 6." in site.question()["reason"]
    assert len(rows(copy)) == 6
    site.answer(side)
    site.wait(5)
    assert (len(rows(copy)), site.conflicts()) == (left, [])


@pytest.mark.parametrize(
    ("settings", "placement", "level", "words"),
    [
        ('[hub.retention]\ndead_letters = "7d"', "", "error", "Remove `dead_letters`"),
        ("[hub.retention]\ndead_letters = 0", "", "error", "Remove `dead_letters`"),
        ("", 'nodes = ["a", "b"]\nquorum = false', "warning", "both sides of a partition write to erp"),
    ],
)
def test_the_check_finds_a_setting_that_can_lose_or_double_data(tmp_path, settings, placement, level, words):
    file = tmp_path / "hub.toml"
    file.write_text(f'{settings}\n[entities.items]\n[systems.erp]\ntype = "{Database.TYPE}"\n{placement}{flow("erp")}')
    (found,) = [each for each in check(file, connect=False) if each["level"] != "ok"]
    assert found["level"] == level and words in found["message"]


def test_the_brake_counts_only_rows_that_have_matched(site):
    erp, eu = site.database("erp"), site.database("eu")
    for id in range(8):
        execute(erp, f"INSERT INTO items VALUES ('{id}', 'Lamp', 0)")
        execute(eu, f"INSERT INTO items VALUES ('{id}', 'Lamp', 0)")
    site.start(flow("erp", "in") + flow("eu", "in", 'where = "price > `0`"\nexplicit_deletes_max = 3'))
    execute(eu, "UPDATE items SET name = 'Light'")  # no row has ever matched
    seen = set()
    for _ in range(100):
        site.wait(0.1)
        seen |= set(site.status())
    assert not seen and not site.conflicts()


def test_a_dry_run_does_not_stop_live_flows(site):
    erp = site.database("erp")
    execute(erp, ITEMS.replace("items", "other"))
    site.start(
        flow("erp", "in") + flow("erp", "in", "dry_run = true\nbackfill = false", table="other"),
        entities="[hub]\nquarantine_max = 5\n[entities.items]\n[entities.other]\n",
    )
    for id in range(6):
        execute(erp, f"INSERT INTO other VALUES ('{id}', 'Lamp', 0)")
    site.wait(1)
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 0)")
    site.wait(5)
    assert site.record("1"), site.status()


@pytest.mark.parametrize(
    ("keys", "is_refused"),
    [
        ('key = "email"', True),
        ('key = ["shop", "mail"]\nmap = { email = "mail" }', True),
        ('key = "email"\nmap = { email = "contact.email" }', False),
        ('key = "id"', False),
    ],
)
def test_the_check_refuses_a_key_that_is_personal_data(tmp_path, keys, is_refused):
    file, entity = tmp_path / "hub.toml", "[entities.items]\nfields.email = { pii = true }"
    system = f'[systems.erp]\ntype = "{Database.TYPE}"'
    file.write_text(f'hub.pii_key = "{"A" * 43}="\n{entity}\n{system}{flow("erp", "in", keys)}')
    errors = [each["message"] for each in check(file, connect=False) if each["level"] == "error"]
    assert ["a key is never encrypted" in each for each in errors] == [True] * is_refused


def test_a_hub_that_has_run_with_a_personal_key_goes_on_under_a_new_name(site, monkeypatch):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, "INSERT INTO items VALUES ('ada@example.com', 'Ada', 1)")
    fields = 'map = { id = "id", name = "name", price = "price" }'
    flows = flow("erp", "in", fields) + flow("copy", "out", f"{fields}\npii = true")
    personal = f'hub.pii_key = "{"A" * 43}="\n[entities.items]\nfields.id = {{ pii = true }}\n'
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(risks, "mistakes", lambda *_: ())
        site.start(flows, entities=personal)
    with pytest.raises(ConfigError, match="give the entity a new name"):
        site.start(flows, entities=personal)
    site.start(flows.replace('entity = "items"', 'entity = "people"'), entities="[entities.people]\n")
    execute(erp, "UPDATE items SET price = 2")
    site.until(lambda: rows(copy) == rows(erp) and not site.status())
