"""Consent in streams of changes, in exports, and in systems that do not mark the hub's writes."""

import random
from contextlib import suppress

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations import actions
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle
from tests.hub.privacy.shop import KEY

ENTITIES = """
[entities.person]
resource = "person"
consent = "agreed"
regions = { eu = true, us = "country == 'US'" }
fields.email = { pii = true }
[entities.order]
resource = "order"
foreign_keys = { person = "person" }
"""
QUICK = "all_columns = true\npii = true\nbackoff = '1ms'\nbackoff_max = '5ms'\nbreaker_pause = '5ms'\n"
CHANGES = 'deliver = "changes"\n'
PURPOSE = 'purpose = "marketing"\n'


def hub_file(keys, *, kind="Log", ways=("in", "out"), region="us"):
    systems = system("erp", extra='region = "eu"') + system("crm", kind, f'region = "{region}"')
    return KEY + ENTITIES + systems + flow("erp", ways[0], QUICK, "*") + flow("crm", ways[1], QUICK + keys, "*")


def enrol(erp, key, **fields):
    erp.put(key, "person", **{"email": f"{key}@example.com", "country": "US", "agreed": True} | fields)
    erp.put(f"{key}-1", "order", person=key, total=1)


def holds(crm, *people):
    wanted = {*(("person", key) for key in people), *(("order", f"{key}-1") for key in people)}
    until(lambda: crm.records.keys() == wanted)


@pytest.mark.long
def test_a_stream_sends_one_deletion_without_values_and_the_record_again_later(hub, systems):
    erp, crm = systems["erp"], systems["crm"]
    running = ready(hub(hub_file(CHANGES + PURPOSE + "deletes = false")))
    enrol(erp, "ada")
    enrol(erp, "bob", agreed=None)
    holds(crm, "ada")
    crm.writes.clear()

    crm.down = True
    erp.put("ada", "person", email="new@example.com")
    settle(running)
    erp.put("ada", "person", agreed="analytics")
    erp.put("ada", "person", email="newer@example.com")
    erp.delete("bob-1", "order")
    settle(running)
    crm.down = False
    holds(crm)
    for name in running.pipeline.routes:
        actions.deliver_again(running.pipeline.state, name, ["ada", "bob", "ada-1"])
    settle(running)
    sent = sorted((each.key, each.deleted, each.erase, each.data, each.transition.before) for each in crm.writes)
    assert sent == [("ada", True, False, {}, {}), ("ada-1", True, False, {}, {})]

    erp.put("ada", "person", agreed="analytics, marketing")
    holds(crm, "ada")
    assert crm.get("ada", "email", "person") == "newer@example.com"
    erp.put("ada", "person", country="DE")
    until(lambda: crm.get("ada", "country", "person") == "DE")
    assert crm.writes[-1].data["email"] is crm.writes[-1].transition.before["email"] is None


def test_a_new_rule_reaches_what_a_stream_has_sent_before(hub, systems):
    erp, crm = systems["erp"], systems["crm"]
    running = ready(hub(hub_file(CHANGES, region="eu")))
    enrol(erp, "ada")
    enrol(erp, "bob", agreed=False)
    enrol(erp, "eve", country="DE")
    holds(crm, "ada", "bob", "eve")
    running.stop()
    crm.writes.clear()
    hub(hub_file(CHANGES + PURPOSE))
    holds(crm, "ada", "eve")
    until(lambda: crm.get("eve", "email", "person") is None)
    assert sorted(each.key for each in crm.writes) == ["bob", "bob-1", "eve"]
    erp.put("ada", "person", agreed=False)
    holds(crm, "eve")


def test_a_row_that_is_deleted_in_a_system_without_a_log_stays_deleted_only_there(hub, systems):
    erp, crm = systems["erp"], systems["crm"]
    ready(hub(hub_file(PURPOSE, kind="Shop", ways=("both", "both"))))
    enrol(erp, "ada")
    holds(crm, "ada")
    crm.delete("ada-1", "order")
    erp.put("ada-1", "order", total=2)
    clock.sleep(1)
    assert crm.get("ada-1", None, "order") is None and erp.get("ada-1", "total", "order") == 2


@pytest.mark.parametrize("kind", ["Log", "Shop"])
def test_taking_a_rule_back_loses_no_edit_of_the_system_that_it_had_emptied(hub, systems, kind):
    erp, crm, options = systems["erp"], systems["crm"], {"kind": kind, "ways": ("both", "both"), "region": "eu"}
    running = ready(hub(hub_file(PURPOSE, **options)))
    enrol(erp, "ada")
    holds(crm, "ada")
    clock.sleep(0.1)
    crm.put("ada", "person", email="new@example.com", agreed=False)
    holds(crm)
    running.stop()
    hub(hub_file("", **options))
    holds(crm, "ada")
    clock.sleep(1)
    assert erp.get("ada", "email", "person") == crm.get("ada", "email", "person") == "new@example.com"


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("keys", "kind", "ways"),
    [
        ("", "Log", ("in", "out")),
        (CHANGES, "Log", ("in", "out")),
        ("", "Log", ("both", "both")),
        ("", "Shop", ("both", "both")),
    ],
    ids=["one way", "changes", "two ways", "unmarked echoes"],
)
def test_lost_answers_and_restarts_neither_leak_nor_harm_the_source(hub, systems, keys, kind, ways, seed):
    erp, crm, rng, people = systems["erp"], systems["crm"], random.Random(seed), ["ada", "bob", "eve"]
    text = hub_file(keys + PURPOSE, kind=kind, ways=ways)
    running = ready(hub(text))

    def lose_some_answers(write):
        if rng.random() < 0.25:
            resource = "order" if "-" in write.key else "person"
            if write.deleted:
                crm.delete(write.key, resource, own=True)
            else:
                crm.put(write.key, resource, own=True, **write.changed)
            raise Unavailable("The answer was lost.")

    crm.answer = lose_some_answers

    enrol(erp, "never", agreed=False)
    for key in people:
        enrol(erp, key)
    for _ in range(25):
        key, edit = rng.choice(people), rng.choice(["agreed", "agreed", "country", "order", "restart"])
        if edit == "restart":
            running.stop()
            running = hub(text)
        elif edit == "order":
            erp.put(f"{key}-1", "order", person=rng.choice(people))
        else:
            erp.put(key, "person", **{edit: rng.choice([True, False] if edit == "agreed" else ["US", "DE", None])})
        clock.sleep(rng.choice([0, 0.01, 0.1]))

    allowed = {
        (resource, key): row | ({"email": None} if resource == "person" and row["country"] != "US" else {})
        for (resource, key), row in erp.records.items()
        if erp.get(row.get("person", key), "agreed", "person")
    }
    until(lambda: crm.records == allowed)
    settle(running)
    assert not erp.writes
    assert crm.records == allowed and not any("never" in str(event.data) for event in crm.log)


@pytest.mark.long
def test_an_export_loses_the_earlier_versions_too(hub, systems, tmp_path):
    import pyarrow.parquet as parquet

    def emails():
        rows = []
        for path in (tmp_path / "lake").rglob("part-*.parquet"):
            # The hub replaces or deletes a part meanwhile.  Given a path, pyarrow would open it twice.
            with suppress(FileNotFoundError), path.open("rb") as file:
                rows += parquet.read_table(file).to_pylist()
        return {row.get("email") for row in rows} - {None}

    lake = '[systems.lake]\ntype = "files"\npath = "lake"\nregion = "eu"\n'
    export = flow("lake", "out", f'{PURPOSE}pii = true\ntier = "normal"\nmode = "incremental"', "person")
    (tmp_path / "lake").mkdir()
    ready(hub(KEY + ENTITIES + system("erp") + lake + flow("erp", "in", QUICK, "*") + export))
    enrol(systems["erp"], "ada")
    enrol(systems["erp"], "bob")
    until(lambda: len(emails()) == 2)
    systems["erp"].put("ada", "person", agreed=False)
    until(lambda: emails() == {"bob@example.com"})
