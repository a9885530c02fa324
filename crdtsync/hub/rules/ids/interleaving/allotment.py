"""Which series each database can have.  Nothing here calls a system or the store."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from crdtsync.hub.connectors.series import Series

USUAL_STEP = 10  # an id's last digit then tells its database, and later databases find room


def fits(series: Series, others: Collection[Series]) -> bool:
    return series.leaves_room and not any(map(series.meets, others))


def free_series(taken: Collection[Series]) -> list[Series]:
    """Those with the highest step that is in use, by their offsets."""
    step = max((each.step for each in taken), default=USUAL_STEP)
    return [series for offset in range(1, step + 1) if fits(series := Series(step, offset), taken)]


def allot(servers: Mapping[str, Series], others: Sequence[str]) -> dict[str, Series]:
    """Return a series for each system, with as few changes to the `servers` as leave room for all.

    The hub sets the series of the `others` itself.  They get the highest offsets, since a person who adds a server
    takes the lowest that is free.
    """
    kept: dict[str, Series] = {}
    for name, series in servers.items():
        if fits(series, kept.values()):
            kept[name] = series
    changed, free = [name for name in servers if name not in kept], free_series(kept.values())
    if len(free) < len(changed) + len(others):
        step = max(USUAL_STEP, len(servers) + len(others))
        kept = {name: Series(step, series.offset) for name, series in kept.items() if series.offset <= step}
        changed = [name for name in servers if name not in kept]
        free = [series for offset in range(1, step + 1) if (series := Series(step, offset)) not in kept.values()]
    return kept | dict(zip(changed, free, strict=False)) | dict(zip(others, reversed(free), strict=False))
