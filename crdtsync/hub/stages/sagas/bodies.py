"""Gives the values in a call one form, whichever system they were read from.

A hub that starts a run again, as after a restore, sends the same idempotency keys.  It may have read the record from
another system by then, whose amounts have more decimals, and a service refuses a known key with another body.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.spec import HubConfig

DECIMALS_MIN = 2
EXPONENT_MAX = 100  # a number beyond it is not written out


def has_stable_decimals(config: HubConfig, entities: Iterable[str]) -> bool:
    """Return whether only databases of one kind supply the records.  An amount in cents then stays a whole number."""
    sources = {flow.system for entity in entities for flow in config.flows_about(entity) if flow.inbound}
    kinds = {config.systems[system].type for system in sources}
    return len(kinds) <= 1 and all(is_database(config, system) for system in sources)


def canonical(value: Any, *, keeps_decimals: bool = False) -> Any:
    """Return the value with sorted keys, times in UTC, and decimals with two places, or as many more as they need."""
    if isinstance(value, dict):
        return {name: canonical(value[name], keeps_decimals=keeps_decimals) for name in sorted(value, key=str)}
    if isinstance(value, list):
        return [canonical(each, keeps_decimals=keeps_decimals) for each in value]
    if isinstance(value, datetime) and value.tzinfo is not None and datetime.min.year < value.year < datetime.max.year:
        return value.astimezone(UTC)
    if isinstance(value, Decimal) and not keeps_decimals and value.is_finite() and abs(value.adjusted()) < EXPONENT_MAX:
        whole, _, decimals = format(value or Decimal(0), "f").partition(".")
        return Decimal(f"{whole}.{decimals.rstrip('0').ljust(DECIMALS_MIN, '0')}")
    return value
