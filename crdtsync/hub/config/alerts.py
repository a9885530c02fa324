"""Checks `[[hub.notify]]` and `[hub.unusual]`.  No message quotes a URL, which is a secret."""

from __future__ import annotations

import re
from datetime import date

from crdtsync.hub.connectors.messengers import Messenger
from crdtsync.hub.kit.cron import zone_named
from crdtsync.hub.spec import Findings, HubConfig, Unusual

NAME = re.compile(r"[\w-]{1,40}", re.ASCII)
LEAP_YEAR = "2000-"


def problems(config: HubConfig) -> Findings:
    yield from _receivers(config)
    yield from _unusual(config)


def _receivers(config: HubConfig) -> Findings:
    names = set()
    for index, receiver in enumerate(config.hub.notify):
        keys = ("hub", "notify", index)
        try:
            if Messenger(receiver.url).is_exposed and not config.hub.insecure:
                advice = "Use the scheme with TLS, such as jsons:// or mailtos://, or set insecure = true in [hub]."
                yield (*keys, "url"), f"`url` has no TLS, and is beyond this machine. {advice}"
        except ValueError as error:
            yield (*keys, "url"), str(error)
            continue
        if not NAME.fullmatch(receiver.label):
            yield (*keys, "name"), "`name` may have up to 40 letters, digits, `_` and `-`."
        elif receiver.label in names:
            yield (*keys, "name"), f"Two receivers are called {receiver.label}. Give this one another `name`."
        names.add(receiver.label)


def _unusual(config: HubConfig) -> Findings:
    settings, keys = config.hub.unusual or Unusual(), ("hub", "unusual")
    try:
        zone_named(settings.time_zone)
    except ValueError as error:
        yield (*keys, "time_zone"), str(error)
    for day in (day for day in settings.holidays if not _is_day(day)):
        yield (*keys, "holidays"), f'{day!r} is no day. Write "12-25" for every year, or "2027-03-26" for one.'


def _is_day(text: str) -> bool:
    full = LEAP_YEAR + text if len(text) == len("12-25") else text
    try:
        return date.fromisoformat(full).isoformat() == full
    except ValueError:
        return False
