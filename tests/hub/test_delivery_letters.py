"""The dead letters of writes: when they end, and when the hub tries them again by itself."""

from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Result
from crdtsync.hub.stages.gate.gate import WITHHELD
from crdtsync.hub.stages.outbound import failures, retries
from crdtsync.hub.stages.outbound.old_files import OldFiles
from crdtsync.hub.stages.outbound.retries import Retries
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, system, worker_for
from tests.hub.stepped import stepped_hubs

FOR_GOOD, FOR_NOW = Result("rejected", "Too long."), Result("rejected", "No parent.", curable=True)


@pytest.fixture
def stepped():
    with stepped_hubs() as make:
        yield make


def hub_file(keys=""):
    """The flow of b is one-way and has the `keys`.  That of c is two-way."""
    flows = flow("a", "in") + flow("b", "out", keys) + flow("c", "both")
    return '[entities.item.fields]\nx = "manual"' + system("a") + system("b") + system("c") + flows


@pytest.fixture
def hub(stepped):
    hub = stepped(hub_file())
    hub.read("a", x=1)
    hub.planner("b").failures.keep_trying()
    return hub


def answer(hub, result, key="K", **options):
    hub.answer("b", hub.plan("b", key, **options), result)


def fail(hub, count):
    keys = [str(number) for number in range(count)]
    hub.show("a", *(hub.event(key, x=1) for key in keys))
    items = hub.planner("b").plan(keys).items
    hub.planner("b").confirm(items, [FOR_NOW] * count, dict.fromkeys(keys, 1))
    return keys


class Flow:
    """It has what `Retries` asks of a `Delivery`."""

    def __init__(self, hub, system="b", size=500):
        self.route, self.failures, self.size = hub.route(system), hub.planner(system).failures, size
        self.flow = self.route.flow


@pytest.mark.parametrize(
    ("result", "stays"), [(Result(), False), (WITHHELD, False), (Result("retry"), True), (Result("stale"), True)]
)
def test_a_letter_ends_only_with_a_write_that_is_done_also_after_a_restart(hub, result, stays):
    answer(hub, FOR_GOOD)
    hub.restart()
    answer(hub, result)
    assert len(hub.letters()) == stays


def test_the_delivery_of_one_flow_ends_no_letter_of_another(hub):
    hub.refuse("c")
    answer(hub, FOR_GOOD)
    assert hub.planner("b").failures.lettered() == ["K"]
    answer(hub, Result())
    assert [letter["flow"] for letter in hub.letters()] == ["c.item"]


@pytest.mark.parametrize("result", [FOR_GOOD, FOR_NOW])
def test_a_letter_counts_all_attempts_and_has_the_last_values(hub, result):
    answer(hub, result)
    answer(hub, result)
    hub.read("a", x=2)
    answer(hub, result)
    assert [(letter["attempts"], letter["payload"]) for letter in hub.letters()] == [(3, {"x": 2})]


def test_a_letter_is_filed_under_the_key_that_its_record_has_got_during_the_write(hub):
    item = hub.plan("b")
    item.renamed_to = "L"
    hub.answer("b", item, FOR_GOOD)
    assert hub.planner("b").failures.lettered() == ["L"]


@pytest.mark.parametrize("was_refused", [False, True])
def test_the_letter_of_a_repair_says_that_it_has_to_be_forced_again(hub, was_refused):
    if was_refused:
        answer(hub, FOR_NOW)
    assert not hub.planner("b").failures.is_forced("K")
    answer(hub, FOR_NOW, force=True)
    assert hub.planner("b").failures.is_forced("K")


@pytest.mark.parametrize("restarts", [False, True])
def test_only_a_letter_whose_cause_can_pass_is_tried_again(hub, restarts):
    hub.read("a", "L", x=1)
    answer(hub, FOR_GOOD)
    answer(hub, FOR_NOW, "L")
    if restarts:
        hub.restart()
        hub.planner("b").failures.keep_trying()
    delivery = Flow(hub)
    for _ in range(2):
        assert Retries(hub.pipeline, has_quota=False).take([delivery]) == {delivery: ["L"]}


@pytest.mark.parametrize("is_watched", [True, False])
def test_a_letter_that_arrives_from_another_node_is_tried_again(hub, is_watched):
    answer(hub, FOR_NOW)
    (letter,) = hub.letters()
    answer(hub, Result())
    hub.restart()
    (own := hub.planner("b").failures).keep_trying()
    hub.store.rows.put(state.DEAD_LETTERS + letter["id"], letter)
    own.notice_letters([letter["id"]]) if is_watched else own.look_for_letters()
    assert own.may_be_cured and own.lettered() == ["K"]


def test_a_letter_that_comes_during_a_sweep_is_not_forgotten(hub, monkeypatch):
    own = hub.planner("b").failures

    def no_letters_so_far(rows, prefix):
        answer(hub, FOR_NOW)
        return []

    monkeypatch.setattr(type(hub.store.rows), "items", no_letters_so_far)
    assert not list(own.curable()) and own.may_be_cured


def test_a_field_that_is_ignored_in_every_record_gets_only_a_few_letters(hub, monkeypatch):
    monkeypatch.setattr(failures, "IGNORED_MAX", 2)
    for key, name in ("1", "x"), ("2", "x"), ("3", "x"), ("4", "y"):
        hub.read("a", key, x=1)
        item = hub.plan("b", key)
        with hub.pipeline.work() as work:
            hub.planner("b").failures.note_ignored(work, item, FOR_GOOD, [name])
    assert sorted(letter["key"] for letter in hub.letters()) == ["1", "2", "4"]


@pytest.mark.parametrize(("names", "due"), [(["x"], ["K"]), (["x", "y"], [])])
def test_a_letter_is_tried_again_once_all_its_ignored_fields_may_differ(hub, names, due):
    item = hub.plan("b")
    with hub.pipeline.work() as work:
        hub.planner("b").failures.note_ignored(work, item, FOR_GOOD, names)
    assert not list(hub.planner("b").failures.curable())
    hub.restart(hub_file('may_differ = ["x"]'))
    assert list(hub.planner("b").failures.curable()) == due


def test_a_sweep_reaches_every_letter_in_bounded_batches(hub, monkeypatch):
    monkeypatch.setattr(retries, "KEYS_MIN", 2)
    keys, delivery, sweeps, tried = fail(hub, 7), Flow(hub), Retries(hub.pipeline, has_quota=False), []
    while not tried or sweeps.is_busy:
        tried.append(sweeps.take([delivery])[delivery])
        sweeps.tried(has_cured=False)
        clock.sleep(0.1)
    assert sorted(key for batch in tried for key in batch) == keys and len(tried) > 2


@pytest.mark.parametrize("has_cured", [True, False])
def test_letters_rest_after_a_slow_batch_unless_that_has_cured_one(hub, monkeypatch, has_cured):
    monkeypatch.setattr(retries, "KEYS_MIN", 1)
    fail(hub, 3)
    delivery, sweeps = Flow(hub), Retries(hub.pipeline, has_quota=False)
    sweeps.take([delivery])
    clock.sleep(1)
    sweeps.tried(has_cured=has_cured)
    clock.sleep(5)
    assert bool(sweeps.take([delivery])) == has_cured
    clock.sleep(5)
    assert has_cured or sweeps.take([delivery])


def test_a_system_with_a_quota_gets_small_batches_at_ever_longer_intervals(hub):
    fail(hub, 3)
    delivery, sweeps, times = Flow(hub, size=1), Retries(hub.pipeline, has_quota=True), []
    for tick in range(40):
        if batch := sweeps.take([delivery]):
            assert len(batch[delivery]) == 1
            times.append(tick)
            sweeps.tried(has_cured=False)
        clock.sleep(0.25)
    assert 3 <= len(times) <= 5 and times[-1] - times[-2] > times[1] - times[0]


def test_a_letter_whose_value_a_conflict_holds_is_kept(hub):
    hub.deliver("c")
    hub.read("a", x=2)
    hub.refuse("c")
    hub.read("c", x=3)
    Retries(hub.pipeline, has_quota=False).forget_letters(Flow(hub, "c"), ["K"])
    assert len(hub.letters()) == 1


def test_a_letter_is_forgotten_once_its_record_needs_no_write(hub):
    answer(hub, FOR_NOW)
    Retries(hub.pipeline, has_quota=False).forget_letters(Flow(hub), ["K"])
    assert not hub.letters()


def test_old_files_are_deleted_once_for_each_erasure_that_is_delivered_without_a_letter(hub):
    worker, purges = worker_for(hub.pipeline), []
    worker.stand_in = SimpleNamespace(delete_old_files=purges.append)
    files = OldFiles(hub.route("b").flow, worker, hub.planner("b").failures)

    def take_turn(meanwhile=lambda: None):
        files.begin_turn()
        meanwhile()
        files.purge_if_due()
        return len(purges)

    assert take_turn(lambda: hub.store.rows.put(state.RECOMPUTED + "item", [1])) == 0
    assert take_turn(lambda: answer(hub, FOR_GOOD)) == 0
    assert take_turn(lambda: answer(hub, Result())) == 1
    assert take_turn() == 1
