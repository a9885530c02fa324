"""Recent throughput and latency, for displays that refresh every few seconds."""

from __future__ import annotations

from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.store.logs import metrics
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.hub.store.state import State


def activity(store: State, minutes: int = 30) -> Row:
    """`minutes` has the totals of each minute, oldest first; the last one is still growing.

    `recent` and `flows` sum up that minute and the one before.  A flow's `by_minute` has its count in both, so that a
    caller can derive a current rate from two readings.
    """
    now = store.clock.time()
    current = int(now // 60) * 60
    starts = range(current - 60 * (max(minutes, 2) - 1), current + 60, 60)
    found = dict.fromkeys(starts, Totals()) | dict(metrics.minutes(store, starts[0]))
    last_two, recent = starts[-2:], Totals()
    for start in last_two:
        metrics.add(recent, found[start])
    flows = list(metrics.by_flow(recent))
    counts = {
        (start, row["flow"], row["direction"]): row["count"]
        for start in last_two
        for row in metrics.by_flow(found[start])
    }
    for row in flows:
        row["per_second"] = round(row["count"] / (now - last_two[0]), 3)
        row["by_minute"] = {instant(start): counts.get((start, row["flow"], row["direction"]), 0) for start in last_two}
    return {
        "time": instant(now),
        "recent": _totals(recent),
        "flows": flows,
        "minutes": [{"minute": instant(start), **_totals(found[start])} for start in starts[-minutes:]],
    }


def _totals(totals: Totals) -> Row:
    both = metrics.summary(totals)
    return {
        "read": metrics.summary(totals, direction="in")["count"],
        "written": both["outcomes"].get("delivered", 0),
        **{name: both[name] for name in ("errors", "retries", "p50_ms", "p95_ms", "p99_ms")},
    }
