"""Records on their way out: batches, retries, the circuit breaker, dead letters, tiers and rate limits."""

from crdtsync.hub.connector import Event, Result
from crdtsync.hub.operations.letters import replay
from crdtsync.hub.operations.status import status as hub_status
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import backoff
from crdtsync.hub.stages.outbound.writer import Writer
from crdtsync.hub.store import state
from crdtsync.support.clock import SYSTEM_CLOCK
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.idleness import settle


def label(data, record):
    return None if record["x"] < 0 else {**data, "label": f"x={record['x']}"}


def start(hub, options=""):
    return hub("[entities.item]" + system("out") + flow("out", "out", f'backoff = "5ms"\n{options}'))


def status(running):
    return running.workers()["out/out.item"]


def test_batches_are_bounded_and_each_record_ends_at_its_last_value(hub, systems):
    node, out = start(hub, "batch_size = 20").node, systems["out"]
    for value in range(5):
        node.update_many({f"item:{n}": {"x": value} for n in range(100)})
    until(lambda: [record["x"] for record in list(out.records.values())] == [4] * 100)
    assert 1 < max(size for _, size in out.calls) <= 20
    seen = [(write.version, write.data["x"]) for write in out.writes if write.key == "7"]
    assert seen == sorted(seen) and [x for _, x in seen] == sorted(x for _, x in seen)


def test_the_correlation_id_passes_from_source_to_target(hub, systems):
    ready(hub("[entities.item]" + system("a") + system("out") + flow("a", "in") + flow("out", "out")))
    systems["a"].emit(Event("", {"id": "K", "x": 1}, correlation="trace-1"))
    until(lambda: [write.correlation for write in systems["out"].writes] == ["trace-1"])


def test_a_flow_with_a_map_or_filter_sends_only_what_concerns_it(hub, systems):
    running = start(hub, 'map = { x = "a.b" }\nwhere = "visible"\ntransform = "tests.hub.test_delivery:label"')
    item = running.node.map("item:K")
    for change in (
        {"x": 1},
        {"visible": True},
        {"other": 1},
        {"visible": False},
        {"other": 2},
        {"x": -1, "visible": 1},
    ):
        item.update(change)
        settle(running)
    assert [(w.data, w.deleted) for w in systems["out"].writes] == [
        ({"a": {"b": 1}, "label": "x=1"}, False),
        ({}, True),
    ]


def test_an_outage_opens_the_breaker_and_loses_nothing(hub, systems):
    out = systems["out"]
    out.down = True
    running = start(hub, 'breaker_failures = 3\nbreaker_pause = "30ms"\nattempts = 2')
    running.node.update_many({f"item:{n}": {"x": n} for n in range(30)})
    until(lambda: status(running)["failures"] > 4)
    assert (status(running)["state"], status(running)["error"]) == ("open", "out is down")
    assert out.calls[-1] == ("write", 1)  # a probe
    out.down = False
    until(lambda: len(out.records) == 30 and status(running)["state"] == "running")
    assert not rows(running, state.DEAD_LETTERS)


def test_a_failing_target_falls_back_to_scheduled_batches(hub, systems):
    systems["out"].down = True
    running = start(hub, 'breaker_failures = 2\nfallback = "batch"\nevery = "50ms"\nbreaker_pause = "1h"')
    running.node.update_many({f"item:{n}": {"x": n} for n in range(5)})
    until(lambda: status(running)["state"] == "fallback")
    systems["out"].down = False
    until(lambda: len(systems["out"].records) == 5 and status(running)["state"] == "running")


def test_items_that_fail_become_dead_letters_and_the_others_go_on(hub, systems):
    out, tried = systems["out"], []

    def answer(write):
        tried.append(write.key)
        if write.key == "poison":
            raise TypeError("cannot encode")
        busy = write.key == "busy" or (write.key == "slow" and tried.count("slow") < 3)
        return Result("rejected", "too long") if write.key == "bad" else Result("retry", "429") if busy else None

    out.answer = answer
    running = start(hub, "attempts = 3")
    running.node.update_many({f"item:{key}": {"x": 1} for key in ("good", "bad", "busy", "slow", "poison")})
    until(lambda: len(rows(running, state.DEAD_LETTERS)) == 3)
    letters = {letter["key"]: letter for letter in rows(running, state.DEAD_LETTERS)}
    assert (letters["bad"]["reason"], letters["bad"]["payload"]) == ("too long", {"x": 1})
    assert letters["busy"]["reason"] == "Gave up after 3 attempts: 429"
    assert "cannot encode" in letters["poison"]["reason"]
    assert {key for _, key in out.records} == {"good", "slow"}
    out.answer = lambda write: None
    replay(running.pipeline.state, [letters["busy"]["id"]])
    running.node.map("item:bad")["x"] = 2  # its next delivery settles the letter
    until(
        lambda: [letter["key"] for letter in rows(running, state.DEAD_LETTERS)] == ["poison"] and len(out.records) == 4
    )


def test_a_two_way_write_that_is_refused_is_not_repeated(hub, systems):
    shop = systems["shop"]
    shop.put("K", x=1)
    running = ready(hub("[entities.item]" + system("shop", "Shop") + flow("shop", "both")))
    shop.answer = lambda write: Result("rejected", "no") if write.changed["x"] == 2 else None
    running.node.map("item:K")["x"] = 2
    until(lambda: rows(running, state.DEAD_LETTERS))
    settle(running)
    assert [call for call in shop.calls if call[0] == "write"] == [("write", 1)]
    running.node.map("item:K")["x"] = 3
    until(lambda: shop.get("K", "x") == 3 and not rows(running, state.DEAD_LETTERS))


def test_the_dead_letter_of_a_refused_creation_goes_with_its_record(hub, systems):
    systems["erp"].answer = lambda write: Result("rejected", "no")
    running = ready(hub("[entities.item]" + system("erp") + flow("erp", "both")))
    running.node.map("item:K")["x"] = 2
    until(lambda: rows(running, state.DEAD_LETTERS))
    running.node.delete("item:K")
    until(lambda: not rows(running, state.DEAD_LETTERS))
    assert systems["erp"].calls.count(("write", 1)) == 1


def test_the_batch_tier_waits_for_its_schedule(hub, systems):
    text = "[entities.item]" + system("out") + system("now") + flow("now", "out")
    text += flow("out", "out", 'tier = "batch"\nevery = "1h"')
    running = hub(text)
    until(lambda: len(rows(running, state.CURSORS)) == 2)
    settle(running)
    running.node.map("item:K")["x"] = 1
    until(lambda: systems["now"].get("K"))
    running.stop()
    assert not systems["out"].writes
    hub(text)
    until(lambda: systems["out"].get("K"))


def test_a_rate_limit_bounds_batches_and_spaces_them(hub, systems, monkeypatch):
    pauses, keep_rate = [], Writer.keep_rate

    def without_waiting(writer, count):
        pauses.extend(seconds for seconds in keep_rate(writer, count) if seconds > 0.5)
        yield 0

    monkeypatch.setattr(Writer, "keep_rate", without_waiting)
    start(hub, "rate = 0.1").node.update_many({f"item:{n}": {"x": n} for n in range(4)})
    until(lambda: len(systems["out"].records) == 4)
    assert (systems["out"].calls, len(pauses)) == ([("write", 1)] * 4, 3)


def test_a_paused_flow_keeps_its_backlog(hub, systems):
    running = start(hub)
    settle(running)
    running.pipeline.state.rows.put(state.PAUSED + "out.item", {})
    until(lambda: status(running)["state"] == "paused")
    running.node.map("item:K")["x"] = 1
    until(lambda: hub_status(running.pipeline.state)["flows"][0]["lag"] == 1)
    assert not systems["out"].writes
    running.pipeline.state.rows.delete(state.PAUSED + "out.item")
    until(lambda: systems["out"].get("K"))


def test_backoff_doubles_up_to_its_limit():
    spec = Flow("a", "item", "out", backoff=1, backoff_max=8)
    for failures, most in ((1, 1), (2, 2), (4, 8), (10_000, 8)):
        assert most / 2 <= backoff(spec, failures, SYSTEM_CLOCK.random) <= most
