"""What a running hub makes of a REST API's lost answers, empty answers and webhooks."""

import threading

import pytest
import urllib3

from crdtsync.hub.operations import letters
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.store import state
from tests.hub.connectors.messaging import RETRY_SOON
from tests.hub.connectors.rest_api import rest  # noqa: F401
from tests.hub.connectors.test_rest import BY_SKU, LOCAL, file
from tests.hub.contract import SECONDS
from tests.hub.helpers import ready, rows
from tests.system.integration.waiting import until

# ruff: noqa: F811

pytestmark = pytest.mark.long

TITLE = f'map = {{ title = "title" }}\n{RETRY_SOON}\n'


def titles(node):
    return {key: node.map(key)["title"] for key in node.keys("item:") if "title" in node.map(key)}


@pytest.mark.parametrize("direction", ["both", "out"])
def test_only_a_replay_repeats_a_creation_that_nothing_can_settle(hub, rest, direction):
    rest.add(title="Theirs")
    text = file(rest, TITLE, LOCAL, direction, 'poll_interval = "50ms"')
    running = ready(hub(text))
    rest.fail_once("POST", applied=False)
    running.node.map("item:ours")["title"] = "Lamp"
    until(lambda: rows(running, state.DEAD_LETTERS), SECONDS)
    if direction == "both":
        verify(running.pipeline.state, wait=SECONDS)
    running.stop()
    running = ready(hub(text))
    running.node.map("item:ours")["title"] = "Desk"
    until(lambda: [each["payload"]["title"] for each in rows(running, state.DEAD_LETTERS)] == ["Desk"], SECONDS)
    assert len(rest.sent("POST")) == 1
    (letter,) = rows(running, state.DEAD_LETTERS)
    (result,) = letters.replay(running.pipeline.state, [letter["id"]], wait=SECONDS)
    assert (result["status"], [each["title"] for each in rest.items.values()]) == ("replayed", ["Theirs", "Desk"])
    running.node.delete("item:ours")
    until(lambda: list(rest.items) == [1], SECONDS)


def test_a_token_that_expires_during_a_verification_deletes_nothing(hub, rest):
    for number in range(8):
        rest.add(sku=f"S{number}", title="Lamp")
    running = ready(hub(file(rest, f"{BY_SKU}{TITLE}verify_every = 0", direction="in")))

    def answer_emptily(request):
        return (200, {"results": []}, {}) if request.path == "/api/items" else (404, {}, {})

    def expire_after_one_page(request):
        rest.answer = answer_emptily
        return rest.serve(request)

    del rest.items[8]
    verify(running.pipeline.state, wait=SECONDS)
    until(lambda: len(titles(running.node)) == 7, SECONDS)
    rest.answer = expire_after_one_page
    for _ in range(2):
        verify(running.pipeline.state, wait=SECONDS)
        assert len(titles(running.node)) == 7
    assert any(each.path == "/api/items/7" for each in rest.requests)
    assert list(running.node.keys(state.OPEN_CONFLICTS))
    rest.answer = rest.serve
    verify(running.pipeline.state, wait=SECONDS)
    until(lambda: not list(running.node.keys(state.OPEN_CONFLICTS)), SECONDS)


def test_a_webhook_brings_a_change_and_a_deletion_without_a_poll(hub, rest):
    rest.add(sku="A", title="Lamp")
    rest.add(sku="B", title="Desk")
    text = file(rest, f'{BY_SKU}{TITLE}verify_every = 0\nwebhook_id = "ids"', system='webhook_token = "secret"')
    running = ready(hub(f'[hub]\nlisten = "127.0.0.1:0"\n{text}'))
    rest.edit(1, sku="C", title="Urn")
    del rest.items[2]
    headers = {"authorization": "Bearer secret", "connection": "close"}
    url = f"http://{running.address}/hooks/outside/items"
    assert urllib3.request("POST", url, json={"ids": [1, 2]}, headers=headers).status == 200
    until(lambda: titles(running.node) == {"item:C": "Urn"}, SECONDS)


def test_a_regular_verification_finds_a_deletion_behind_many_small_pages(hub, rest):
    for number in range(60):
        rest.add(sku=f"S{number}", title="Lamp")
    running = ready(hub(file(rest, f"{BY_SKU}{TITLE}verify_every = 0.2", direction="in")))
    del rest.items[60]
    until(lambda: len(titles(running.node)) == 59, SECONDS)


@pytest.mark.parametrize("page", ["first", "second"])
def test_a_poll_that_hangs_is_reported_until_one_is_complete(hub, rest, page):
    for number in range(7):
        rest.add(sku=f"S{number}", title="Lamp")
    system = 'poll_interval = "50ms"\ntimeout = "500ms"'
    running = ready(hub(file(rest, f"{BY_SKU}{TITLE}verify_every = 0", direction="in", system=system)))
    released, hung = threading.Event(), []

    def hang(request):
        if page == "first" or "after" in request.query:
            hung.append(request)
            released.wait(SECONDS)
        return rest.serve(request)

    rest.answer = hang
    try:
        until(lambda: not status(running.pipeline.state)["healthy"], SECONDS)
        count = len(hung)
        while len(hung) < count + 3:
            assert "timed out" in " ".join(status(running.pipeline.state)["problems"])
            released.wait(0.1)
    finally:
        released.set()
    until(lambda: status(running.pipeline.state)["healthy"], SECONDS)
