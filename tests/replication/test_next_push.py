"""The fast path for a push that continues a bucket does what the general path would, or nothing."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from crdtsync.devtools.sim import run
from crdtsync.replication.messages import Part
from crdtsync.replication.replica import APPLIED, Incoming, Replica
from tests.storage.helpers import batch, check_invariants, open_store, publish, pull, state_of


def test_both_paths_give_the_same_state() -> None:
    rng, outcomes = random.Random(1), Counter[bool]()
    one, two, fast, general = stores = [open_store(seed=seed) for seed in range(1, 5)]
    publish(*stores)
    for _ in range(150):
        writer, other = rng.sample([one, two], 2)
        base = writer.buckets.clock("default")
        if rng.random() < 0.2 and other.buckets.clock("default"):
            pull(writer, other)
        batch(writer, rng)
        delta = writer.deltas.read("default", base, 1 << 20, 1 << 20)
        assert delta is not None
        if not delta.parts or rng.random() < 0.1:  # the push is lost
            continue
        claim, before = (delta.target, delta.floor, delta.stamp_floor), state_of(fast)
        applied = fast.applier.apply_next("default", delta.parts[0], base, *claim)
        outcomes[applied is not None] += 1
        if applied is None:
            assert state_of(fast) == before
            pull(fast, writer)
            pull(general, writer)
        else:
            assert general.buckets.has("default", base)
            assert applied == general.applier.apply("default", [general.applier.decode("", delta.parts[0])], *claim)
        assert state_of(fast) == state_of(general)
    assert outcomes[True] > 50 and outcomes[False] > 5
    check_invariants(fast)
    for store in stores:
        store.close()


@pytest.mark.long
def test_it_takes_only_pushes_that_the_rules_accept(monkeypatch: pytest.MonkeyPatch) -> None:
    receive_next, verdicts = Replica.receive_next, Counter[tuple[bool, bool]]()

    def compared(self: Replica, part: Part) -> bool:
        staged = Incoming()
        staged.base = part.base
        accepted = self.takes(part.bucket) and self.check_delta(part, staged) == APPLIED
        taken = receive_next(self, part)
        verdicts[taken, accepted] += 1
        return taken

    monkeypatch.setattr(Replica, "receive_next", compared)
    for seed in range(12):
        verdict = run(seed)
        assert verdict.ok, verdict.summary()
    assert verdicts[True, True] and verdicts[False, False] and not verdicts[True, False]
