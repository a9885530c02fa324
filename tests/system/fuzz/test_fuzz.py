"""Runs every fuzz target: briefly in regular runs, and on up to a million inputs each in long runs."""

from __future__ import annotations

import os

import pytest

from tests.lengths import cases, long_cases

from .campaign import attempt, campaign, load_corpus
from .targets import TARGETS, Target

COUNT = cases(2_000)
COUNT_LONG = int(os.environ.get("FUZZ_COUNT", long_cases(1_000_000)))  # per target


@pytest.mark.parametrize("name", TARGETS)
def test_mutated_input_raises_only_allowed_errors(name: str) -> None:
    failure = campaign(name, COUNT, 0)
    assert failure is None, failure


@pytest.mark.parametrize("name", TARGETS)
def test_corpus_inputs_pass(name: str) -> None:
    for data in load_corpus(name):
        assert attempt(name, data) is None


@pytest.mark.long
@pytest.mark.timeout(0)
@pytest.mark.parametrize("name", TARGETS)
def test_long_campaign_raises_only_allowed_errors(name: str) -> None:
    failure = campaign(name, COUNT_LONG, 1)
    assert failure is None, failure


def test_campaign_detects_an_unexpected_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """A campaign must fail if a decoder raises an unexpected error on some inputs."""

    def buggy(data: bytes) -> None:
        if data[:1] == b"\xff":
            raise KeyError("out of the decoder")

    monkeypatch.setitem(TARGETS, "image", Target(buggy, TARGETS["image"].seeds))
    failure = campaign("image", 50_000, 0)
    assert failure is not None and isinstance(failure.error, KeyError)
