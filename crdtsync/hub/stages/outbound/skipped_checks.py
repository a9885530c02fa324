"""Reports a counter that the sales of several sites take below zero, while the trigger that checks it is skipped.

A total that a site has reached by itself has passed the trigger there, as an overdraft does, and is not reported.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge import oversold
from crdtsync.hub.stages.outbound.settled import own_intent
from crdtsync.hub.store.links.edit import UNKNOWN


def watch_totals(work: Work, route: Route, items: list[Item], results: list[Result]) -> None:
    """Open and close the conflicts about checked counters.  Call it before the links take the results."""
    counters = route.mapper.checks.counters
    for item, result in zip(items, results, strict=True) if counters else ():
        if result.is_written and item.write.deleted:
            oversold.lapse(work, work.record(route.flow.entity, item.renamed_to or item.write.key), counters)
        elif result.is_written and item.write.increments:
            intent = own_intent(item)
            for name in (name for name in counters if intent.adds_to(route.rules, name)):
                _watch(work, route, item, name, _level(route, result, name, intent.values[name]))


def _watch(work: Work, route: Route, item: Item, name: str, level: Any) -> None:
    intent, key = own_intent(item), item.renamed_to or item.write.key
    step = intent.values[name] - (intent.known[name] or 0)
    if step > 0 and min(level, intent.values[name]) >= 0:
        oversold.lapse(work, work.record(route.flow.entity, key), [name])
    elif level < 0 <= level - step:
        record = work.record(route.flow.entity, key)
        others = (prefix for prefix in work.entity(record.entity).layout.links if prefix != route.link_prefix)
        levels = (work.link(record, prefix).present(name) for prefix in others)
        if all(each is UNKNOWN or each is None or each >= 0 for each in levels):
            cause = f"The trigger {route.mapper.checks.counters[name]} has seen only the changes of its own site."
            oversold.report(work, record, route.flow, name, level, cause)


def _level(route: Route, result: Result, name: str, total: Any) -> Any:
    """Return the counter's value after the write, which differs from the `total` after an unread edit."""
    with suppress(Invalid):
        values = route.reading.read(result.event.data) if result.event is not None else None
        if values is not None and (level := values.get(name)) is not None:
            return level
    return total
