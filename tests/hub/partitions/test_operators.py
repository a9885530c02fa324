"""What operators see of a partitioned hub, and what they can do: the status and the commands."""

import json

import pytest

import crdtsync
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.operations import actions, status, verify, views
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.recovery.open_gaps import note_gap
from tests.cli.running import call
from tests.hub.fakes import Log
from tests.hub.helpers import events, flow, until
from tests.hub.partitions.test_one_node import KEYS, copied, file, keys_in, names
from tests.hub.test_pii import EMAIL, KEY, stored

pytestmark = pytest.mark.long

NOTES = "[entities.note]\n" + flow("a", "in", 'name = "a.notes"\nresource = "notes"', "note")


def state_of(store, name):
    return next(row["state"] for row in status.status(store)["flows"] if row["name"] == name)


def test_a_source_that_is_down_is_a_problem(systems, hub):
    store = copied(systems, hub, file()).pipeline.state
    until(lambda: status.status(store)["healthy"])
    systems["a"].down = True
    until(lambda: status.status(store)["problems"] == ["a.items (in): a is down"])
    assert state_of(store, "a.items") in ("retrying", "open")
    systems["a"].down = False
    until(lambda: status.status(store)["healthy"])


def test_a_flow_is_shown_as_paused_with_the_stream_that_it_shares(systems, hub):
    store = copied(systems, hub, file(extra=NOTES)).pipeline.state
    assert actions.pause(store, "a.notes") == ["a.notes", "a.items"]
    until(lambda: state_of(store, "a.items") == "paused")


def test_a_record_in_the_main_bucket_is_a_warning_until_it_is_deleted(systems, hub):
    running = copied(systems, hub, file())
    store, key = running.pipeline.state, keys_in(2)[0]
    running.node.map(f"item:{key}")["name"] = "misplaced"
    until(lambda: status.status(store)["warnings"])
    (warning,) = status.status(store)["warnings"]
    assert f"item:{key}" in warning
    assert "~partition-default-2" in warning
    running.node.map(f"item:{key}").clear()
    until(lambda: status.status(store)["state"] == "healthy")
    assert names(systems["b"])[key] == "first"


def test_advice_names_the_partition(systems, hub):
    store = copied(systems, hub, file()).pipeline.state
    for key in keys_in(1):
        del systems["a"].records["items", key]
    verify.verify(store, "a")
    found = status.status(store)
    advice = [text for text in (*found["warnings"], *found["flows"][0]["degraded"]) if "conflicts show" in text]
    assert advice
    assert all("--partition 1" in text for text in advice)


def test_one_answer_decides_a_restore_in_all_partitions(systems, hub):
    store = copied(systems, hub, file()).pipeline.state
    until(lambda: status.status(store)["healthy"])
    lost = {keys_in(number)[0]: partition_state(store, number) for number in range(3)}
    for key, partition in lost.items():
        del systems["a"].records["items", key]
        note_gap(partition, "a.items", "restored", "It was restored.")
    until(lambda: status.status(store)["open_conflicts"] == 3)
    question = views.find_conflict(store, views.incident(store)["id"])
    shown = {each["record"]: each["value"] for each in question["sides"][0]["results"]}
    assert shown == {f"item:{key}": "deleted" for key in lost}
    assert actions.resolve(store, question["id"], side="a", by="test", reason="Checked.")["status"] == "resolved"
    until(lambda: names(systems["b"]) == names(systems["a"]) and status.status(store)["state"] == "healthy")


@pytest.fixture
def personal(systems, hub):
    """A hub with a person in item:1.  A whole entity reads the same events, without the personal field."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Log, "marks_own_writes", False)  # so that the event log keeps payloads, as for a broker
        whole = "[entities.name]\n" + flow("a", "in", 'resource = "items"\nmap = { name = "name" }', "name")
        text = file(extra="pii = true\n" + whole).replace("= 3\n", "= 3\nfields = { name = {}, email.pii = true }\n")
        running = hub('hub.pii_key = "${PII_KEY}"\n' + text, environment=KEY)
        until(lambda: all(row["backfill"] for row in status.status(running.pipeline.state)["flows"][:2]))
        systems["a"].put("1", "items", name="Ada", email=EMAIL)
        until(lambda: systems["b"].get("1", "email", "items") == EMAIL)
        yield running


def test_the_main_hub_keeps_no_personal_data_of_the_partitions(systems, personal):
    systems["a"].emit(Event("other", {"body": EMAIL}, error="It cannot be read."))
    until(lambda: status.status(personal.pipeline.state)["dead_letters"] and len(events(personal)) >= 2)
    assert EMAIL not in stored(personal.node)
    assert not any(entry.payload for entry in events(personal))  # `forget` would not find it


def test_commands(systems, hub, tmp_path):
    running = copied(systems, hub, file())
    (tmp_path / "hub.toml").write_text(file())
    refused, forgotten = keys_in(1)[:2]
    systems["b"].answer = lambda write: Result("rejected", "No room.") if write.key == refused else None
    systems["a"].put(refused, "items", name="second")
    until(lambda: status.status(running.pipeline.state)["dead_letters"])
    with crdtsync.serve(running.node) as server:

        def run(*arguments):
            return call("hub", *arguments, "--node", server.address)

        for command in ("dlq list", "conflicts list", "events", "history", "report", "view sync_state"):
            whole, part = run(*command.split()), run(*command.split(), "--partition", "1")
            assert (whole.code, part.code, "--partition" in whole.err) == (0, 0, True), (command, whole, part)
        assert "numbered from 0 to 2" in run("events", "--partition", "3").err
        assert len(json.loads(run("dlq", "list", "--partition", "1", "-o", "json").out)) == 1
        systems["b"].answer = lambda write: None
        assert run("dlq", "replay", "--all", "--partition", "1").code == 0
        for command in ("status", "verify", "backfill a", "why item:7", "pause b", "resume b"):
            assert (done := run(*command.split())).code == 0, done
        assert run("reconcile", str(tmp_path / "hub.toml"), "--partition", "1").code == 0
        assert "--partition" in run("reconcile", str(tmp_path / "hub.toml")).err
        assert "as in item:7" in run("why", "7").err
        assert "It has: item" in run("forget", "itme", forgotten, "--yes").err
        assert (done := run("forget", "item", forgotten, "--yes")).code == 0, done
    assert len(names(systems["b"])) == len(KEYS) - 1
