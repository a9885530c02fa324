"""A day's summary, and the trend of the days before it.  Days are in UTC."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta

from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.status import queue_sizes
from crdtsync.hub.store.logs import metrics
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.hub.store.state import State


def report(store: State, day: date | None = None, days: int = 7) -> Row:
    """The totals, flows and conflicts of `day` (default: today), and the totals of the `days` that end with it."""
    day = day or datetime.now(UTC).date()
    totals = {day - timedelta(days=back): Totals() for back in reversed(range(min(days, day.toordinal())))}
    for start, minute in metrics.minutes(store, datetime.combine(min(totals), time(), UTC).timestamp()):
        if (of_day := totals.get(datetime.fromtimestamp(start, UTC).date())) is not None:
            metrics.add(of_day, minute)
    trend = [_day(each, of_day) for each, of_day in totals.items()]
    for before, row in zip([None, *trend], trend, strict=False):
        volume = before["read"] + before["written"] if before else 0
        row["change"] = round((row["read"] + row["written"]) / volume - 1, 4) if volume else None
    conflicts = sorted(totals[day].conflicts.items())
    return {
        **trend[-1],
        "flows": list(metrics.by_flow(totals[day])),
        "conflicts_by_kind": [{"entity": entity, "kind": kind, "count": n} for (entity, kind), n in conflicts],
        **queue_sizes(store),
        "trend": trend,
    }


def _day(day: date, totals: Totals) -> Row:
    both = metrics.summary(totals)
    return {
        "day": day.isoformat(),
        "read": metrics.summary(totals, direction="in")["count"],
        "written": both["outcomes"].get("delivered", 0),
        "errors": both["errors"],
        "retries": both["retries"],
        "success_rate": 1 - both["errors"] / both["count"] if both["count"] else None,
        "conflicts": totals.conflicts.total(),
        **{name: both[name] for name in ("p50_ms", "p95_ms", "p99_ms")},
    }
