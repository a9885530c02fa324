"""A lone hub takes its changed file while it runs."""

import base64
import socket

import pytest
import urllib3

import crdtsync.hub
from crdtsync.access.hub_requests import _request
from crdtsync.errors import ConfigError, ListenFailed
from crdtsync.hub.operations import Rejected
from crdtsync.hub.operations.reload import reload
from crdtsync.hub.operations.status import status
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import retirement
from crdtsync.hub.store.logs import reloads
from crdtsync.hub.store.pii import is_sealed
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until

ENTITY = '[entities.item]\nfields = { x = "lww" }\n'
FILE = ENTITY + system("erp") + system("shop") + flow("erp", "in") + flow("shop", "out")
CACHE = system("cache") + flow("cache", "out")
KEY, OTHER_KEY = (base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2))


def reloaded(running, text):
    """Return the outcome of an operator's request."""
    running.config.path.write_text(text)
    (outcome,) = reload(running.pipeline.state)
    return outcome


def copying(from_file, systems, text=FILE):
    systems["erp"].put("A", x=1)
    running = ready(from_file(text))
    until(lambda: systems["shop"].get("A", "x") == 1)
    return running


def test_a_system_comes_and_goes_under_writes(from_file, systems):
    running, erp = copying(from_file, systems), systems["erp"]
    erp.put("B", x=2)
    outcome = reloaded(running, FILE + CACHE)
    assert (outcome["state"], outcome["changes"]) == (
        "applied",
        ["Added the system cache.", "Added the flow cache.item."],
    )
    assert running.roles == ["cache", "erp", "shop"]
    erp.put("C", x=3)
    until(lambda: len(systems["cache"].records) == len(systems["shop"].records) == 3)
    assert reloaded(running, FILE)["changes"] == ["Removed the system cache.", "Removed the flow cache.item."]
    erp.put("D", x=4)
    until(lambda: systems["shop"].get("D", "x") == 4)
    assert len(systems["cache"].records) == 3 and len(systems["shop"].writes) == 4
    assert [each["name"] for each in status(running.pipeline.state)["systems"]] == ["erp", "shop"]
    assert reloaded(running, FILE) == outcome | {"changes": []}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (FILE + "[[flows", "hub.toml:23: Not valid TOML"),
        (FILE + 'name = "${NOT_SET_ANYWHERE}"', "hub.toml:23: The environment variable NOT_SET_ANYWHERE is"),
        (FILE.replace('"lww"', '"union"'), "hub.toml:2: `x` has data, so it cannot change from lww to union"),
        ('hub.bucket = "other"\n' + FILE, "hub.toml:1: `bucket` cannot change while the hub runs"),
        (FILE + "[entities.big]\npartitions = 2\n", "hub.toml:24: `partitions` cannot grow to 2"),
        (None, "Cannot read"),
    ],
    ids=["syntax", "variable", "policy", "bucket", "partitions", "missing"],
)
def test_a_file_with_an_error_changes_nothing(from_file, systems, caplog, text, message):
    running = copying(from_file, systems)
    store, config = running.pipeline.state, running.config
    published = store.rows.get(state.CONFIG)
    caplog.set_level("INFO", "crdtsync.hub")
    config.path.unlink() if text is None else config.path.write_text(text)
    (outcome,) = reload(store)
    assert outcome["state"] == "refused" and message in outcome["error"]
    assert running.config is config and store.rows.get(state.CONFIG) == published
    assert "This node stops" not in caplog.text
    found = status(store)
    assert found["state"] == "degraded" and message in found["warnings"][0]
    systems["erp"].put("A", x=2)
    until(lambda: systems["shop"].get("A", "x") == 2)
    assert reloaded(running, FILE)["state"] == "applied" and status(store)["state"] == "healthy"


def test_a_change_that_becomes_forbidden_while_the_tasks_end_is_refused(from_file, systems):
    running = ready(from_file(FILE))
    running.config.path.write_text(FILE.replace('"lww"', '"union"'))
    clock.stall("roles")
    reloads.request(running.pipeline.state)
    running._reloader.look()
    until(lambda: running._reloader.is_draining)
    systems["erp"].put("A", x=1)
    until(lambda: systems["shop"].get("A", "x") == 1)
    clock.stall()
    until(lambda: any("has data" in text for text in status(running.pipeline.state)["warnings"]))
    systems["erp"].put("A", x=5)
    until(lambda: systems["shop"].get("A", "x") == 5)
    assert running.pipeline.config.entities["item"].fields["x"].merge == "lww"


def test_a_key_for_personal_data_is_taken_and_no_secret_is_stored(from_file, systems):
    running = copying(from_file, systems)
    personal = FILE.replace('"lww" }', '"lww", email = { pii = true } }')
    changes = reloaded(running, f'hub.pii_key = "{KEY}"\n{personal}')["changes"]
    assert changes == ["Changed `pii_key` in [hub].", "Changed `fields.email` of the entity item."]
    systems["erp"].put("B", x=2, email="b@example.com")
    until(lambda: systems["shop"].get("B", "x") == 2)
    assert is_sealed(running.node.get("item:B")["email"]) and systems["shop"].get("B", "email") is None
    assert "another key" in reloaded(running, f'hub.pii_key = "{OTHER_KEY}"\n{personal}')["error"]
    stored = repr([item.value for item in running.pipeline.state.bucket.items(state.ROOT)])
    assert KEY not in stored and OTHER_KEY not in stored


def test_a_program_reloads_the_file_or_gives_another(from_file, systems):
    running = copying(from_file, systems)
    running.config.path.write_text(FILE + "rate = 100\n")
    assert running.reload() == ["Changed `rate` of the flow shop.item."]
    running.config.path.write_text("[")
    with pytest.raises(ConfigError, match=r"hub\.toml:1: Not valid TOML"):
        running.reload()
    assert "Added the system cache." in running.reload(crdtsync.hub.parse(FILE + CACHE, running.config.path))
    until(lambda: systems["cache"].get("A", "x") == 1)
    assert "has not loaded it from a file" in reloaded(running, FILE)["error"]


def test_an_operator_does_not_undo_what_a_program_has_set(hub, systems, tmp_path):
    (tmp_path / "hub.toml").write_text(FILE)
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    config.hub.inbox_max = 7
    running = hub(config)
    assert "which a reload would undo" in reloaded(running, FILE)["error"]
    running.stop()
    with pytest.raises(Rejected, match="No hub is running"):
        reload(running.pipeline.state)


def test_the_audit_log_knows_the_request():
    assert _request(reloads.REQUEST, b"id") == ("hub.reload", "")


@pytest.mark.threads
def test_webhooks_follow_the_file(from_file, systems):
    def post(system, key):
        event = {"data": {"id": key, "x": 1}, "version": 1000}
        return urllib3.request("POST", f"http://{running.address}/hooks/{system}", json=event, retries=False).status

    def listening(address):
        return f'hub.listen = "{address}"\n{FILE}{system("web", "Shop")}{flow("web", "in")}'

    running = from_file(FILE)
    running.config.path.write_text(listening("127.0.0.1:0"))
    running.reload()
    address = running.address
    assert (post("web", "A"), post("till", "B")) == (200, 404)
    running.config.path.write_text(listening("127.0.0.1:0") + system("till", "Shop") + flow("till", "in"))
    running.reload()
    assert running.address == address and post("till", "B") == 200
    with socket.create_server(("127.0.0.1", 0)) as taken:
        running.config.path.write_text(listening(f"127.0.0.1:{taken.getsockname()[1]}"))
        with pytest.raises(ListenFailed, match=r"hub\.toml:1: The hub cannot listen"):
            running.reload()
    assert post("till", "C") == 200
    until(lambda: len(systems["shop"].records) == 3)
    running.reload(crdtsync.hub.parse(FILE))
    assert running.address == ""
    socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))).close()

    running.reload(crdtsync.hub.parse(listening("127.0.0.1:0")))
    retirement.retire(running.pipeline.state)
    assert post("web", "D") == 503  # nothing would deliver it


@pytest.mark.long
def test_partitions_take_the_file_and_their_records_are_checked_first(from_file, systems):
    text = FILE.replace("[entities.item]", "[entities.item]\npartitions = 2")
    running = from_file(text)
    for key in "ABCD":
        systems["erp"].put(key, x=1)
    until(lambda: len(systems["shop"].records) == 4)
    assert "`x` has data" in reloaded(running, text.replace('"lww"', '"union"'))["error"]
    assert reloaded(running, text + CACHE)["state"] == "applied"
    systems["erp"].put("E", x=2)
    until(lambda: len(systems["cache"].records) == len(systems["shop"].records) == 5)
    assert reloaded(running, system("erp"))["state"] == "applied" and not running.partitions.hubs
    until(lambda: status(running.pipeline.state)["healthy"])
