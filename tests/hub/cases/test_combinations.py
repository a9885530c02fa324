"""The cases on SQLite: every two choices, and in the full campaign every three."""

import pytest

from tests.hub.cases.covering import covering
from tests.hub.cases.dimensions import Setting
from tests.hub.cases.known_faults import FAULTS, INVISIBLE
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import check, findings_of
from tests.hub.cases.run import run_on_sqlite
from tests.lengths import LONG_PERCENT

pytestmark = pytest.mark.long


@pytest.mark.parametrize("setting", covering(3 if LONG_PERCENT == 100 else 2), ids=str)
def test_every_combination_keeps_the_laws(setting):
    check(run_on_sqlite(setting, pairs_of(setting)))


class KnownFault(AssertionError):
    """A witness has failed in the way that its entry describes."""


def expected_to_fail(fault):
    mark = pytest.mark.xfail(reason=fault.reason, raises=KnownFault, strict=True)
    return pytest.param(fault, marks=mark, id=fault.name)


@pytest.mark.parametrize("fault", [expected_to_fail(each) for each in [*FAULTS, *INVISIBLE]])
def test_the_witness_of_a_known_fault(fault):
    """Once this passes, delete the entry of `known_faults.py`."""
    text, _, pair = fault.witness.partition(" ")
    setting = Setting.parse(text)
    for finding in findings_of(run_on_sqlite(setting, pairs_of(setting))):
        if str(finding.pair) == pair and finding.fault is fault:
            raise KnownFault(finding)
