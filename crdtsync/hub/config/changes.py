"""Checks the keys of a flow that delivers every change: `deliver`, `since`, `when` and Debezium's format."""

from __future__ import annotations

import time
from collections.abc import Iterator

from crdtsync.hub.connectors import BUILT_IN
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.logs import change_starts

# The built-in connectors that can take every change of a record, with the `mode` in which they do.
MODES = {
    "http": "",
    "kafka": "",
    "rabbitmq": "",
    "sqs": "",
    "redis": "stream",
    "postgres": "history",
    "delta": "history",
}
NAMES = {"old", "new", "null"}  # to JMESPath, `null` is a name without a value


def mistakes(config: HubConfig, flow: Flow) -> Iterator[tuple[str, str]]:
    """(key of the flow, message)."""
    kind = config.systems[flow.system].type
    if flow.deliver != "changes":
        yield from ((key, f'`{key}` needs deliver = "changes".') for key in ("since", "when") if getattr(flow, key))
        if kind in MODES and getattr(flow.options, "format", "") == "debezium":
            yield "format", 'Debezium\'s envelope describes a change, so it needs deliver = "changes".'
        return
    if obstacle := _obstacle(config, flow, kind):
        yield "deliver", obstacle
    for key, check in (("since", _check_since), ("when", _check_when)):
        try:
            if text := getattr(flow, key):
                check(text)
        except ValueError as error:
            yield key, str(error)


def _obstacle(config: HubConfig, flow: Flow, kind: str) -> str:
    if flow.inbound or config.two_way(flow):
        return 'deliver = "changes" is for a flow with direction = "out", to a resource that the hub does not read.'
    if kind in BUILT_IN and kind not in MODES:
        return (
            f'The hub cannot deliver every change to {kind}. Remove deliver = "changes", or send the changes to a '
            "webhook, a broker, a Redis stream or a history table in PostgreSQL or Delta Lake."
        )
    if MODES.get(kind) and flow.options.mode != MODES[kind]:
        return f'This target keeps only the last state of a record. Set mode = "{MODES[kind]}", or remove `deliver`.'
    return ""


def _check_since(since: str) -> None:
    change_starts.time_of(since, time.time())


def _check_when(when: str) -> None:
    expressions.predicate(when)
    if not expressions.FUNCTION.fullmatch(when) and (unknown := sorted(expressions.roots(when) - NAMES)):
        raise ValueError(
            f"`when` sees only `old` and `new`, not `{unknown[0]}`. Write a field as new.{unknown[0]}, text in single "
            "quotes, and a number or `true` in backticks."
        )
