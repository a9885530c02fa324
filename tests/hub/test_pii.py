"""Personal data: encrypted in the store, sent only where it is allowed, and erased on request."""

import base64
import logging

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.store import state
from tests.hub.helpers import events, flow, ready, rows, system, until
from tests.hub.idleness import settle

EMAIL = "ada@example.org"
KEY = {"PII_KEY": base64.b64encode(bytes(range(32))).decode()}
FILE = (
    '[hub]\npii_key = "${PII_KEY}"\n[entities.item.fields]\nemail = { pii = true }\nage = { type = "integer" }\n'
    + "".join(system(name, "Shop") for name in ("shop", "crm", "search"))
    + flow("shop", "both", "pii = true") + flow("crm", "out", "pii = true") + flow("search", "out")
)  # fmt: skip


def stored(node):
    return repr([list(node.bucket(name).items()) for name in node.buckets()])


def test_only_allowed_flows_get_personal_data(hub, systems, caplog, tmp_path):
    caplog.set_level(logging.DEBUG)
    running = ready(hub(FILE, environment=KEY))
    systems["crm"].answer = lambda write: Result("rejected", f"{EMAIL} is taken") if write.key == "2" else None
    for key, age in (("1", 36), ("2", 36), ("3", "old")):
        systems["shop"].put(key, email=EMAIL, age=age)
    until(lambda: len(rows(running, state.DEAD_LETTERS)) == 2)
    settle(running)
    assert systems["crm"].get("1") == {"id": "1", "email": EMAIL, "age": 36}
    assert systems["search"].get("1") == {"id": "1", "age": 36}
    assert running.node.get("item:1")["email"] != running.node.get("item:2")["email"]
    assert not systems["shop"].writes
    assert EMAIL not in stored(running.node) + caplog.text
    running.stop()
    running.node.close()
    assert not [
        path for path in (tmp_path / "hub-node").rglob("*") if path.is_file() and EMAIL.encode() in path.read_bytes()
    ]


def test_clear_text_from_a_service_is_encrypted_and_delivered(hub, systems):
    node = ready(hub(FILE, environment=KEY)).node
    node.map("item:1").update({"email": EMAIL, "age": 36})
    until(lambda: systems["shop"].get("1", "email") == EMAIL and EMAIL not in stored(node))


def test_erasing_reaches_store_logs_and_targets_and_lasts(hub, systems):
    running, shop = ready(hub(FILE, environment=KEY)), systems["shop"]
    first = shop.put("1", email=EMAIL, age=36)
    shop.emit(Event("", {"id": "1", "email": EMAIL, "age": "old"}))
    until(lambda: systems["crm"].get("1") and systems["search"].get("1") and rows(running, state.DEAD_LETTERS))
    sealed = running.node.get("item:1")["email"]
    shop.emit(Event("", {"id": "1"}, erase=True))
    until(lambda: not any(systems[name].get("1") for name in ("shop", "crm", "search")))
    assert systems["crm"].writes[-1].erase
    shop.emit(Event("", first.data))
    settle(running)
    assert "item:1" not in running.node and sealed not in stored(running.node)
    assert not rows(running, state.DEAD_LETTERS) and not any(entry.payload for entry in events(running))


def test_a_hub_with_another_key_does_not_start(hub, systems):
    hub(FILE, environment=KEY).stop()
    with pytest.raises(ConfigError, match="another key"):
        hub(FILE, environment={"PII_KEY": base64.b64encode(bytes(32)).decode()})
