"""Finds the JSON in a response.  Plugins and themes print notices, comments and byte order marks around it."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from crdtsync.hub.kit import jsontext

START = re.compile(r'(?:^|[>\ufeff])[ \t]*(?=\{"|\[\{|\[\])', re.MULTILINE)
WEB_PAGE = re.compile(r"<(?:!doctype|html|script)\b", re.IGNORECASE)


def json_in(body: bytes) -> Any:
    """Return the body's one JSON document, or None.  A part of a truncated one never counts."""
    with suppress(ValueError):
        return jsontext.loads(body)
    text = body.decode(errors="replace")
    if (start := START.search(text)) is None or WEB_PAGE.search(text, 0, start.end()):
        return None
    try:
        _, end = json.JSONDecoder().raw_decode(text, start.end())
        return None if START.search(text[end:]) else jsontext.loads(text[start.end() : end])
    except (ValueError, RecursionError):
        return None


def error_status(content: Any) -> int | None:
    """Return the status within one of the API's errors.  PHP cannot send it as a header once a notice is printed."""
    is_error = isinstance(content, dict) and "code" in content and isinstance(content.get("data"), dict)
    status = content["data"].get("status") if is_error else None
    return status if isinstance(status, int) else None
