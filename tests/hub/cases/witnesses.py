"""Runs the case that each known fault names, as a strict expected failure."""

import pytest

from tests.hub.cases.dimensions import Setting
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import findings_of


class KnownFault(AssertionError):
    """A witness has failed in the way that its entry describes."""


def expected_to_fail(faults):
    """Return the faults as values of a test's parameter."""
    marks = (pytest.mark.xfail(reason=fault.reason, raises=KnownFault, strict=True) for fault in faults)
    return [pytest.param(fault, marks=mark, id=fault.name) for fault, mark in zip(faults, marks, strict=True)]


def try_witness(fault, run):
    """Raise KnownFault if the case fails, either by itself or among the other pairs, which change the timing."""
    text, _, name = fault.witness.partition(" ")
    setting = Setting.parse(text)
    for pairs in [pair for pair in pairs_of(setting) if str(pair) == name], pairs_of(setting):
        for finding in findings_of(run(setting, pairs)):
            if str(finding.pair) == name and finding.fault is fault:
                raise KnownFault(finding)
