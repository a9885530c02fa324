"""CloudEvents 1.0 in the JSON format, in binary, structured and batch mode.

An event is handled as the dict of its structured form.
"""

from __future__ import annotations

import base64
import re
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote, unquote

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors import change_messages
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow

STRUCTURED = "application/cloudevents+json"
REQUIRED = ("id", "source", "specversion", "type")
PREFIXES = ("ce-", "ce_", "cloudevents_", "cloudevents:")  # of attributes in HTTP, Kafka and AMQP headers
CHANGE = "crdtsyncchange"  # the attribute which says that the data is one change, and not a record
CHANGE_ACTIONS = {"create": "created", "snapshot": "snapshot"}

_MARKERS = [(prefix + "specversion", prefix) for prefix in PREFIXES]
_PRINTABLE = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')


def escape(text: str) -> str:
    """Any text as a header value: printable ASCII, with the rest percent-encoded."""
    return quote(text, safe=_PRINTABLE)


def build(flow: Flow, write: Write, data: dict[str, Any]) -> dict[str, Any]:
    """The event that announces a write."""
    action = "erased" if write.erase else "deleted" if write.deleted else "updated"
    change = "" if write.transition is None else change_messages.operation(write, write.transition)
    event = {
        "specversion": "1.0",
        "id": write.id,
        "source": f"/crdtsync/{quote(flow.name)}",
        "type": f"crdtsync.{flow.entity}.{CHANGE_ACTIONS.get(change, action)}",
        "subject": write.key,
        "time": datetime.fromtimestamp(write.time or time.time(), UTC).isoformat().replace("+00:00", "Z"),
        "correlationid": write.correlation,
        "crdtsyncversion": str(write.version),  # integer attributes have only 32 bits
        CHANGE: change,
        "traceparent": write.traceparent,
        "tracestate": write.tracestate,
        "datacontenttype": "application/json",
    }
    return {name: value for name, value in event.items() if value} | {"data": data}


def to_binary(event: Mapping[str, Any]) -> tuple[bytes, dict[str, str]]:
    """The body and HTTP headers of an event in binary mode."""
    headers = {f"ce-{name}": escape(value) for name, value in event.items() if name not in ("data", "datacontenttype")}
    return jsontext.dumps(event["data"]), {"content-type": event["datacontenttype"], **headers}


def from_binary(headers: Mapping[str, str]) -> dict[str, Any] | None:
    """The attributes of an event in binary mode, or None if the headers have none.  Names must be in lower case."""
    for marker, prefix in _MARKERS:
        if marker in headers:
            found = {name[len(prefix) :]: value for name, value in headers.items() if name.startswith(prefix)}
            return {name: _unescape(value) for name, value in found.items()} if prefix == "ce-" else found
    return None


def _unescape(value: str) -> str:
    if len(value) > 1 and value[0] == value[-1] == '"':
        value = re.sub(r"\\(.)", r"\1", value[1:-1])
    return unquote(value)


def check(event: Mapping[str, Any]) -> None:
    """Raises ValueError unless the required attributes are there."""
    for name in REQUIRED:
        if not (event.get(name) and isinstance(event[name], str)):
            raise ValueError(f"The CloudEvent lacks the attribute `{name}`, which must be text")
    if event["specversion"] != "1.0":
        raise ValueError(f"The CloudEvent has specversion {event['specversion']!r}. Send version 1.0")


def data_of(event: Mapping[str, Any]) -> Any:
    """The data of an event, parsed if it is JSON inside text or base64.  Raises ValueError."""
    data = event.get("data")
    try:
        if isinstance(encoded := event.get("data_base64"), str):
            data = base64.b64decode(encoded, validate=True)
        return jsontext.loads(data) if isinstance(data, str | bytes) else data
    except ValueError as error:
        raise ValueError(f"The CloudEvent's data is not JSON: {error}") from None
