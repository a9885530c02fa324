"""The guarantees of the extension types, checked without a reference model, and convergence of all types."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Any

import pytest

from crdtsync.datatypes import expiry, ledger, lwwregister, orset, pncounter, ranked, rights
from crdtsync.datatypes.registry import TYPES
from crdtsync.devtools.sim import extended, workload
from crdtsync.devtools.sim.world import WALL_START_MS
from crdtsync.errors import Insufficient, ReservationElsewhere, ReservationEnded
from crdtsync.kernels import row_dead
from crdtsync.rows import keys, times
from tests.datatypes.replica import Network, Replica
from tests.laws import check_any_order, check_join_laws, seeds

SEEDS = seeds(36)
MAP = keys.top("key", keys.MAP)


def place_of(code: bytes, seed: int) -> keys.Place:
    """Return a top-level key for even seeds and a map field for odd ones."""
    return MAP.inside("field", code) if seed % 2 else keys.top("key", code)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_best_rank_of_all_writes_wins(seed: int) -> None:
    rng = random.Random(seed)
    network, ranks = Network(rng, 3), rng.sample(range(1000), 25)
    places = {form: place_of(form.type.code, seed) for form in (ranked.RANKED, ranked.MAX, ranked.MIN, ranked.FWW)}
    for rank in ranks:
        replica = rng.choice(network.replicas)
        for form, argument in zip(places, [(f"v{rank}", rank), rank, rank, (f"v{rank}", rank)], strict=True):
            replica.call(form.set, places[form], argument)
        network.step()
    network.converge()
    for replica in network.replicas:
        found = [replica.value(place) for place in places.values()]
        assert found == [f"v{max(ranks)}", max(ranks), min(ranks), f"v{min(ranks)}"]


@pytest.mark.parametrize("seed", SEEDS)
def test_an_id_counts_once_and_a_count_supersedes_earlier_movements(seed: int) -> None:
    rng = random.Random(seed)
    network, place = Network(rng, 3), place_of(ledger.CODE, seed)
    movements = [(f"order-{number}", rng.randint(-9, 9), rng.randrange(20)) for number in range(12)]
    counts = [(rng.randrange(100), at) for at in rng.sample(range(20), rng.randrange(3))]
    deliveries: list[tuple[Any, ...]] = [each for each in (*movements, *counts) for _ in range(rng.randint(1, 3))]
    rng.shuffle(deliveries)
    for argument in deliveries:
        rng.choice(network.replicas).call(ledger.POST if argument in movements else ledger.COUNT, place, argument)
        network.step()
    network.converge()
    level, counted_at = max(counts, key=lambda count: count[1], default=(0, -1))
    level += sum(amount for _, amount, at in movements if at > counted_at)
    assert [replica.value(place) for replica in network.replicas] == [level] * 3

    for replica in network.replicas:  # concurrent folds up to different times, then redelivery of the movements
        replica.now = 10**9
        replica.call(ledger.FOLD, place, (rng.randrange(20), None, 0))
    network.converge()
    for argument in movements:
        rng.choice(network.replicas).call(ledger.POST, place, argument)
    network.converge()
    assert [replica.value(place) for replica in network.replicas] == [level] * 3


@pytest.mark.parametrize("seed", range(2))
def test_a_revision_beats_a_late_delivery_of_the_original(seed: int) -> None:
    revised, late, place = Replica(1), Replica(2), place_of(ledger.CODE, seed)
    for replica in (revised, late):
        replica.call(ledger.POST, place, ("order", -2, 10))
    revised.call(ledger.POST, place, ("order", -5, 20))
    assert revised.joined(late).value(place) == late.joined(revised).value(place) == -5


# ---- expiry

WRITES = [
    (lwwregister.SET, "old", "new", "new"),
    (pncounter.ADD, 5, 2, 2),
    (orset.ADD, "old", "new", {"new"}),
    (ranked.MAX.set, 1, 2, 2),
    (ledger.POST, ("old", 5, None), ("new", 2, None), 2),
]


@pytest.mark.parametrize("seed", seeds(150))
def test_expiry_never_removes_a_later_concurrent_write(seed: int) -> None:
    """This holds for any actor order, whatever the writer had seen, and however far ahead the remover's clock is."""
    rng = random.Random(seed)
    network, (verb, old, new, survivor) = Network(rng, 3), WRITES[seed % len(WRITES)]
    place = place_of(next(info.code for info in TYPES.values() if verb in info.verbs), seed)
    remover, writer, _ = rng.sample(network.replicas, 3)
    saw = rng.choice(["nothing", "the value", "the deadline"])
    remover.call(verb, place, old)
    if saw == "the value":
        writer.merge(remover)
    remover.call(expiry.EXPIRE, place, 1)
    if saw == "the deadline":
        writer.merge(remover)
    # A writer that knows the deadline wins even if its clock is behind.
    writer.now += rng.choice([-500, 0, 500] if saw == "the deadline" else [2, 500])
    writer.call(verb, place, new)
    remover.now += rng.choice([10**6, 10**12])
    if rng.random() < 0.5:
        assert expiry.reap(remover, expiry.scope_of(place)) is None
    else:
        expiry.settle(remover, place)
    assert not remover.live()
    for _ in range(rng.randrange(8)):
        network.step()
    network.converge()
    assert [replica.value(place) for replica in network.replicas] == [survivor] * 3


@pytest.mark.parametrize("seed", range(2))
def test_a_deadline_does_not_pass_to_a_later_concurrent_value(seed: int) -> None:
    expiring, writer, place = Replica(1), Replica(2), place_of(lwwregister.CODE, seed)
    expiring.call(lwwregister.SET, place, "old")
    expiring.call(expiry.EXPIRE, place, 1)
    writer.now += 1
    writer.call(lwwregister.SET, place, "new")
    expiring.merge(writer)
    expiring.now += 10**7
    expiry.reap(expiring, expiry.scope_of(place))
    assert list(expiring.live()) == [place.prefix] and expiring.value(place) == "new"


@pytest.mark.parametrize("seed", SEEDS)
def test_latest_concurrent_deadline_wins_and_frees_all_rows(seed: int) -> None:
    rng = random.Random(seed)
    network, (verb, old, _, _) = Network(rng, 3), WRITES[seed % len(WRITES)]
    place = place_of(next(info.code for info in TYPES.values() if verb in info.verbs), seed)
    network.replicas[0].call(verb, place, old)
    network.converge()
    seconds, start, value = rng.sample(range(1, 9), 3), network.replicas[0].now, network.replicas[0].value(place)
    for replica, ttl in zip(network.replicas, seconds, strict=True):
        replica.call(expiry.EXPIRE, place, ttl)
    network.converge()
    for early in (1, 0):
        assert [replica.value(place) for replica in network.replicas] == [value] * 3
        for replica in rng.sample(network.replicas, 2):
            replica.now = start + times.duration_us(max(seconds)) - early
            expiry.reap(replica, expiry.scope_of(place))
        network.converge()
    assert not any(replica.rows for replica in network.replicas)


# ---- all types together, system rows included

CHOICES = (*workload.CHOICES, *extended.CHOICES)


def random_history(network: Network, steps: int, collect: bool) -> None:
    """Run the simulator's operations and background jobs on random replicas, with gossip in between."""
    rng, members = network.rng, [replica.node for replica in network.replicas]
    for _ in range(steps):
        replica, choice = rng.choice(network.replicas), rng.choice(CHOICES)
        replica.now = max(replica.now, WALL_START_MS * 1000) + rng.randrange(20_000)
        run = replica.call if choice in extended.CHOICES else replica.do
        with suppress(Insufficient, ReservationEnded, ReservationElsewhere):
            run(choice.verb, rng.choice(choice.places), choice.argument(rng))
        expiry.reap(replica, expiry.scope_of(rng.choice(extended.SCOPES)))
        rights.rebalance(replica, rng.choice(extended.COUNTERS), members, members)
        network.step(collect)


@pytest.mark.parametrize("seed", SEEDS)
def test_replicas_converge_with_deletes_and_garbage_collection(seed: int) -> None:
    network = Network(random.Random(seed), 3)
    random_history(network, 300, collect=True)
    network.converge()
    first, *others = network.replicas
    assert first.collected and not any(map(row_dead, first.rows.values()))
    assert all(other.meaning() == first.meaning() for other in others)


@pytest.mark.parametrize("seed", seeds(12))
def test_join_result_does_not_depend_on_order(seed: int) -> None:
    rng = random.Random(seed)
    network, states = Network(rng, 3), []
    for _ in range(4):
        random_history(network, 40, collect=False)
        states.append(rng.choice(network.replicas).copy())
    check_join_laws(Replica.joined, states)
    check_any_order(Replica.joined, states, (rng.sample([*range(4), *rng.choices(range(4), k=2)], 6) for _ in range(6)))
