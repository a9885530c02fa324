"""Messages for a connector's bugs: where an exception came from, and what is wrong with a returned object.

The checks refuse only what the hub cannot work with, so a tuple passes for a list and None for an empty text.  They
put such an event into the form that the stages expect.  Their messages name types and never values, which may be
personal.
"""

from __future__ import annotations

import sysconfig
import traceback
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from numbers import Real
from pathlib import Path
from types import FrameType
from typing import Any

from crdtsync.hub.connector import Backlog, Connector, Event, Gap, Page, Range, Receipt, Result, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent

STATUSES = ("ok", "retry", "rejected", "stale")
GAP_KINDS = ("lost", "failover", "emptied", "cascaded", "restored")
STORABLE = "None, bool, int, float, str, bytes, Decimal, date, time, datetime, timedelta, UUID, and lists and dicts"

_NEEDS_NO_CHECK = (type(None), PackedEvent)  # as a result's event
_NUMBER_OR_NONE = frozenset({int, float, type(None)})
_OPTIONAL_TEXTS = ("resource", "correlation", "type", "transaction")  # of an event
_LIST = frozenset({list, tuple})
_STANDARD_LIBRARY = Path(sysconfig.get_path("stdlib"))


class ConnectorBug(Exception):
    """A connector returned something that its interface does not allow.

    It is no TypeError or ValueError, because the hub takes those for a fault of one record.
    """


def describe(error: BaseException) -> str:
    """Such as "TypeError at /path/lines.py:12 in write: message".  The caller removes secrets from it.

    The place is the innermost frame of a connector's own code, or else the innermost frame of all.
    """
    if isinstance(error, ConnectorBug):
        return f"The connector has a bug: {error}"
    frames = list(traceback.walk_tb(error.__traceback__))
    packages = {kind.__module__.partition(".")[0] for kind in _subclasses(Connector)}
    own = [(frame, line) for frame, line in frames if _is_connector_code(frame, packages)]
    text = type(error).__name__
    if frames:
        frame, line = (own or frames)[-1]
        text += f" at {frame.f_code.co_filename}:{line} in {frame.f_code.co_name}"
    if isinstance(error, TypeError) and str(error).endswith("is not JSON serializable"):
        return f"{text}: {error}. Encode a record's values with crdtsync.hub.to_json."
    return f"{text}: {error}" if str(error) else text


def _subclasses(base: type[Connector]) -> Iterator[type[Connector]]:
    for kind in base.__subclasses__():
        yield kind
        yield from _subclasses(kind)


def _is_connector_code(frame: FrameType, connector_packages: set[str]) -> bool:
    module, path = str(frame.f_globals.get("__name__")), Path(frame.f_code.co_filename)
    package = module.partition(".")[0]
    if package == "crdtsync":
        return module.startswith("crdtsync.hub.connectors.")
    if path.suffix != ".py":  # compiled or generated code, such as a dataclass's __init__
        return False
    if package in connector_packages:
        return True
    return not (path.is_relative_to(_STANDARD_LIBRARY) or {"site-packages", "dist-packages"} & set(path.parts))


def check_page(page: Any, method: str) -> None:
    """Raise ConnectorBug unless `stream`, `poll` or `scan` may yield this."""
    if not isinstance(page, Page):
        raise ConnectorBug(f"`{method}` yielded {_kind(page)}. It must yield Page objects, such as Page(events).")
    _check_events(page.events, f"`{method}` yielded a Page whose `events` is", f"`{method}` yielded")
    if page.position is not None:
        try:
            codec.unpack(codec.pack(page.position))
        except (TypeError, ValueError):
            raise ConnectorBug(
                f"`{method}` yielded a Page whose `position`, {_kind(page.position)}, cannot be stored. "
                f"A position consists of {STORABLE}."
            ) from None
    if not _is_number_or_none(page.total):
        raise ConnectorBug(f"`{method}` yielded a Page whose {_wrong('total', page.total, 'an int or None')}")
    if fault := _gaps_fault(page.gaps) or _backlog_fault(page.backlog) or _blocked_fault(page.blocked):
        raise ConnectorBug(f"`{method}` yielded a Page whose {fault}")


def check_range(found: Any, after: Any, until: Any, known: str) -> None:
    """Raise ConnectorBug unless `read_range` may return this for these arguments."""
    if not isinstance(found, Range):
        raise ConnectorBug(f"`read_range` returned {_kind(found)}. It must return a Range(end, checksum, events).")
    if found.events is not None:
        _check_events(found.events, "`read_range` returned a Range whose `events` is", "`read_range` returned")
    if fault := _range_fault(found, after, until, known):
        raise ConnectorBug(f"`read_range` returned a Range whose {fault}")


def check_epoch(epoch: Any) -> None:
    """Raise ConnectorBug unless `data_epoch` may return this."""
    if not isinstance(epoch, str):
        raise ConnectorBug(f"`data_epoch` returned {_kind(epoch)}. It must return a str.")


def check_events(events: Any, method: str) -> None:
    """Raise ConnectorBug unless this is a list of events, as `fetch` returns it."""
    _check_events(events, f"`{method}` returned", f"`{method}` returned")


def check_receipt(receipt: Any) -> None:
    """Raise ConnectorBug unless `receive` may return this."""
    if not isinstance(receipt, Receipt):
        raise ConnectorBug(f"`receive` returned {_kind(receipt)}. It must return a Receipt, such as Receipt(events).")
    _check_events(receipt.events, "`receive` returned a Receipt whose `events` is", "`receive` returned")
    if fault := _response_fault(receipt):
        raise ConnectorBug(f"`receive` returned a Receipt whose {fault}")


def check_results(results: Any, writes: Sequence[Write]) -> None:
    """Raise ConnectorBug unless `write` may return this for these writes."""
    if not _is_list(results):
        raise ConnectorBug(f"`write` returned {_kind(results)}. It must return a list with one Result for each write.")
    if len(results) != len(writes):
        raise ConnectorBug(
            f"`write` returned {len(results)} results for {len(writes)} writes. "
            "It must return one Result for each write, in order."
        )
    for result in results:
        if type(result) is Result and result.status == "ok" and type(result.event) in _NEEDS_NO_CHECK:
            continue
        if not isinstance(result, Result):
            raise ConnectorBug(f"`write` returned {_kind(result)} in place of a Result. Result() reports success.")
        if fault := _result_fault(result):
            raise ConnectorBug(f"`write` returned a Result whose {fault}")
        if result.event is not None and (fault := _state_fault(result.event)):
            raise ConnectorBug(f"`write` returned a Result with an Event whose {fault}")
        if result.event is not None and type(result.event.time) not in _NUMBER_OR_NONE:
            _normalise(result.event)


def _check_events(events: Any, about_list: str, about_item: str) -> None:
    if not _is_list(events):
        raise ConnectorBug(f"{about_list} {_kind(events)}. It must be a list of Event objects, which may be empty.")
    for event in events:
        if type(event) is PackedEvent:  # a compiled routine has made it, and a look at its data would decode that
            continue
        if (  # the common case, without a call
            type(event) is Event
            and type(event.data) is dict
            and type(event.time) in _NUMBER_OR_NONE
            and type(event.version) in _NUMBER_OR_NONE
            and type(event.aliases) in _LIST
            and type(event.resource) is type(event.id) is type(event.correlation) is type(event.type) is str
            and type(event.transaction) is str
            and event.previous is None
        ):
            continue
        if not isinstance(event, Event):
            raise ConnectorBug(f"{about_item} {_kind(event)} in place of an Event. Use Event(resource, data).")
        if fault := _state_fault(event) or _label_fault(event):
            raise ConnectorBug(f"{about_item} an Event whose {fault}")
        _normalise(event)


def _normalise(event: Event) -> None:
    """The stages compute with the time, and the logs store the labels as text."""
    if event.time is not None and type(event.time) is not int:
        event.time = float(event.time)
    for name in _OPTIONAL_TEXTS:
        setattr(event, name, getattr(event, name) or "")


def _gaps_fault(gaps: Any) -> str:
    if not _is_list(gaps):
        return _wrong("gaps", gaps, "a list of Gap objects")
    return next(filter(None, map(_gap_fault, gaps)), "")


def _gap_fault(gap: Any) -> str:
    if not issubclass(type(gap), Gap):
        return f"`gaps` has {_kind(gap)} in place of a Gap. Use Gap(reason)."
    if not (isinstance(gap.reason, str) and gap.reason):
        return "Gap has no text as its `reason`. Operators see it, so say what has happened."
    if gap.kind not in GAP_KINDS:
        return 'Gap has a `kind` that is none of "lost", "failover", "emptied", "cascaded" and "restored".'
    if not isinstance(gap.resource, str):
        return _wrong("Gap.resource", gap.resource, 'a str, or "" for all')
    return ""


def _backlog_fault(backlog: Any) -> str:
    if backlog is None:
        return ""
    if not issubclass(type(backlog), Backlog):
        return _wrong("backlog", backlog, "a Backlog or None")
    if not (isinstance(backlog.size, int) and backlog.size >= 0):
        return _wrong("Backlog.size", backlog.size, "an int that is not negative")
    if not isinstance(backlog.unit, str):
        return _wrong("Backlog.unit", backlog.unit, 'a str, such as "messages"')
    if not (backlog.seconds is None or (isinstance(backlog.seconds, int | float) and backlog.seconds >= 0)):
        return _wrong("Backlog.seconds", backlog.seconds, "a number of seconds that is not negative, or None")
    return ""


def _blocked_fault(blocked: Any) -> str:
    if blocked is None:
        return ""
    if isinstance(blocked, Mapping) and all(isinstance(text, str) for item in blocked.items() for text in item):
        return ""
    return _wrong("blocked", blocked, "a dict from the name of a flow to a reason as text, or None")


def _range_fault(found: Any, after: Any, until: Any, known: str) -> str:
    """Any of these would make the hub skip records, take them for deleted, or never come to an end."""
    if not (isinstance(found.checksum, str) and found.checksum):
        return _wrong("checksum", found.checksum, "a str that is not empty")
    if found.events is None and found.checksum != known:
        return "`events` is None, although its checksum is not the known one. An empty range has an empty list."
    if found.end == until:
        return ""
    if found.events is None:
        return "`events` is None, although it is cut short. Return its events, even if the checksum is the known one."
    if found.end is None or found.end == after:
        return "`end` does not follow `after`. It is `until`, or the position of the last record if more follow."
    return ""


def _response_fault(receipt: Any) -> str:
    if not (isinstance(receipt.status, int) and 100 <= receipt.status <= 599):
        return _wrong("status", receipt.status, "an HTTP status: an int from 100 to 599")
    if not isinstance(receipt.body, bytes | bytearray | memoryview) and receipt.body != "":
        return _wrong("body", receipt.body, "bytes")
    if not isinstance(receipt.content_type, str):
        return _wrong("content_type", receipt.content_type, "a str")
    return ""


def _result_fault(result: Any) -> str:
    if result.status not in STATUSES:
        return '`status` is none of "ok", "retry", "rejected" and "stale". Raise Unavailable if the whole system fails.'
    if result.status == "rejected" and not isinstance(result.reason, str):
        return _wrong("reason", result.reason, "a str")
    if result.status in ("retry", "stale") and not isinstance(result.retry_after, Real):
        return _wrong("retry_after", result.retry_after, "a number of seconds")
    if result.event is not None and not isinstance(result.event, Event):
        return _wrong("event", result.event, "an Event or None")
    return ""


def _state_fault(event: Any) -> str:
    """What is wrong with the fields that say what a record is like.  Only these count in a Result's event."""
    if not isinstance(event.data, (dict, Mapping, list)) and not event.error:  # a flow's `map` can index a list
        needs_no_data = event.data is None and (event.deleted or event.erase)
        if not needs_no_data:
            return _wrong("data", event.data, "a dict")
    if not _is_number_or_none(event.time):
        return _wrong("time", event.time, "seconds since 1970, as from datetime.timestamp(), or None")
    if not _is_number_or_none(event.version):
        return _wrong("version", event.version, "an int or a float that grows with each change, or None")
    if event.aliases and not _is_list(event.aliases) and not isinstance(event.aliases, set | frozenset):
        return _wrong("aliases", event.aliases, "a list of str")
    return ""


def _label_fault(event: Any) -> str:
    if not isinstance(event.id, str):
        return _wrong("id", event.id, 'a str, or "" for none')
    for name in _OPTIONAL_TEXTS:
        value = getattr(event, name)
        if value and not isinstance(value, str):
            return _wrong(name, value, "a str")
    if event.previous and not isinstance(event.previous, Mapping):
        return _wrong("previous", event.previous, "a dict or None")
    return ""


def _is_number_or_none(value: Any) -> bool:
    return type(value) in _NUMBER_OR_NONE or isinstance(value, Real | Decimal)


def _is_list(value: Any) -> bool:
    return type(value) in _LIST or (isinstance(value, Sequence) and not isinstance(value, str | bytes))


def _wrong(name: str, value: Any, expected: str) -> str:
    return f"`{name}` is {_kind(value)}. It must be {expected}."


def _kind(value: Any) -> str:
    name = type(value).__name__
    return "None" if value is None else f"{'an' if name[0] in 'aeioAEIO' else 'a'} {name}"
