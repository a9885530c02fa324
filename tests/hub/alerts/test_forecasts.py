"""Warnings of what will be full."""

import pytest

from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.runtime.alerts.forecasts import DAY, HOUR, forecast
from crdtsync.hub.store.logs.trends import Level, Levels, step_of

GIB, NOW = 2**30, 1000 * DAY


def warning(kind, limit, used, *, remedy="Act.", has_begun=False):
    """`used(hours)` is the level so many hours ago."""
    gauge = Gauge(kind, "erp", "" if kind == "disk" else "main", int(used(0)), limit, remedy)

    def history(time):
        return Levels(step_of(time), {gauge.key: Level(int(used((NOW - step_of(time)) / HOUR)), limit)})

    alert = forecast(gauge, NOW, history, has_begun=has_begun)
    return alert and alert.text


@pytest.mark.parametrize(
    ("kind", "limit", "used", "text"),
    [
        ("slot", 10 * GIB, lambda ago: max(2 - ago, 0) * GIB, "At its pace it is full in about 8 hours."),
        ("slot", None, lambda ago: max(4 - 8 * ago, 0) * GIB, "reaches 10.0 GiB in about 45 minutes."),
        ("slot", 10 * GIB, lambda ago: 8 * GIB, "of at most 10.0 GiB. Act."),
        ("disk", 100 * GIB, lambda ago: (60 - ago / 12) * GIB, "40.0 GiB free. At its pace it is full in about 20"),
        ("ids", 10**9, lambda ago: max(5 * 10**8 - ago * 10**7, 0), "it runs out in about 2 days."),
    ],
)  # fmt: skip
def test_steady_growth_and_a_high_level_are_reported(kind, limit, used, text):
    assert text in warning(kind, limit, used)


@pytest.mark.parametrize(
    "used",
    [
        lambda ago: 5 * GIB,
        lambda ago: 5 * GIB if ago < 0.1 else GIB,  # one burst
        lambda ago: (5 - ago / 1000) * GIB,  # 200 days are left
        lambda ago: (1 + ago % 1) * GIB,  # checkpoints free it
    ],
)
def test_other_growth_is_not(used):
    assert warning("slot", 10 * GIB, used) is None


def test_a_level_that_wavers_around_nearly_full_is_one_warning():
    assert warning("slot", 100 * GIB, lambda ago: 74 * GIB) is None
    assert warning("slot", 100 * GIB, lambda ago: 74 * GIB, has_begun=True)
    assert warning("slot", 100 * GIB, lambda ago: 69 * GIB, has_begun=True) is None


def test_a_warning_lasts_while_the_pace_wavers_and_needs_a_remedy():
    def used(ago):
        return (60 - ago / 24) * GIB

    assert warning("disk", 100 * GIB, used) is None
    assert "40 days" in warning("disk", 100 * GIB, used, has_begun=True)
    assert warning("ids", 100 * GIB, used, has_begun=True, remedy="") is None
