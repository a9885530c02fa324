"""Threads that compute on large pages run one after the other, and none waits long for a stuck one."""

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from crdtsync.hub.kit import turns
from crdtsync.hub.kit.turns import in_turn

SECONDS = 60


@in_turn()
def compute():
    return "done"


def test_a_thread_waits_until_the_turn_of_another_has_ended_even_by_an_error(monkeypatch):
    monkeypatch.setattr(turns, "WAIT_SECONDS_MAX", 2 * SECONDS)
    with ThreadPoolExecutor(1) as other:
        with pytest.raises(ZeroDivisionError), in_turn():
            assert compute() == "done"
            waiting = other.submit(compute)
            assert not wait([waiting], 0.05).done
            raise ZeroDivisionError
        assert waiting.result(SECONDS) == "done"


def test_a_stuck_turn_only_delays_the_others():
    with ThreadPoolExecutor(1) as other, in_turn():
        assert other.submit(compute).result(SECONDS) == "done"
