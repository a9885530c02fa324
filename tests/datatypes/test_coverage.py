"""Every registered type must be exercised by the law tests and by the simulator."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

import pytest

from crdtsync.datatypes.registry import BY_NAME, TYPES
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.checkers import Change, Checkers
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.rows import keys
from tests.datatypes import test_laws
from tests.datatypes.replica import Network
from tests.datatypes.test_extension_laws import random_history

# (type name, whether it is a map field). A map has no rows of its own.
USER_TYPES = {(name, nested) for name in BY_NAME.keys() - {"map"} for nested in (False, True)}
# No operation writes a retirement: the engine does, and tests/system/model/retirement checks its rules.
# Nor does one write an upload's rows, whose rules tests/web/light checks.
WITHOUT_OPERATIONS = {("retirement", False), ("upload", False)}
ALL_TYPES = USER_TYPES | {(info.name, False) for info in TYPES.values() if info.system} - WITHOUT_OPERATIONS


def types_of(rowkeys: Iterable[bytes]) -> set[tuple[str, bool]]:
    return {(TYPES[parsed.code].name, bool(parsed.fields)) for parsed in map(keys.parse, rowkeys)}


def test_every_type_is_compared_with_a_model() -> None:
    author, rng = test_laws.Author(1), random.Random(0)
    history: list[test_laws.Operation] = []
    for _ in range(400):
        test_laws.act(author, history, rng)
    test_laws.check(author, history)
    assert not USER_TYPES - types_of(author.replica.rows), "add a model to tests/datatypes/models.py"


def test_every_type_is_in_the_convergence_laws() -> None:
    network = Network(random.Random(0), 1)
    random_history(network, 800, collect=False)
    assert not ALL_TYPES - types_of(network.replicas[0].rows), (
        "add the type to CHOICES in crdtsync/devtools/sim/extended.py"
    )


@pytest.mark.long
def test_default_simulator_seeds_write_every_type(monkeypatch: pytest.MonkeyPatch) -> None:
    rowkeys: set[bytes] = set()
    written = Checkers.written

    def record(self: Checkers, node: SimReplica, bucket: str, changes: Sequence[Change]) -> None:
        rowkeys.update(rowkey for rowkey, _, _ in changes)
        written(self, node, bucket, changes)

    monkeypatch.setattr(Checkers, "written", record)
    for seed in range(10):
        verdict = run(seed)
        assert verdict.ok, verdict.summary()
        if types_of(rowkeys) >= ALL_TYPES:
            break
    assert not ALL_TYPES - types_of(rowkeys), "add the type to CHOICES in crdtsync/devtools/sim/extended.py"
