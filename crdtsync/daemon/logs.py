"""Log formats of the server: plain text, or one JSON object per line. The library itself only uses `logging`."""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from typing import Any, TextIO

from crdtsync.daemon.escape import safe
from crdtsync.errors import ConfigError
from crdtsync.membership.workers import is_worker

FORMATS = ("text", "json")
LEVELS = ("debug", "info", "warning", "error")
TEXT = "%(asctime)s %(levelname)s %(name)s: %(message)s"
MESSAGE_MAX = 16_384  # characters in a message or traceback, so that log collectors accept the line

# Attributes of every LogRecord. Any others were passed as `extra`.
_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class JsonFormatter(logging.Formatter):
    """Formats a record as one JSON object: ts, level, logger, message, node, thread, extra fields, exception."""

    def __init__(self, node: str = "") -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, Any] = {
            "ts": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": _message(record)[:MESSAGE_MAX],
            "thread": record.threadName,
        }
        if self._node:
            fields["node"] = self._node
        for name, value in vars(record).items():
            if name not in _STANDARD:
                fields.setdefault(name, _plain(value))
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)[-MESSAGE_MAX:]
        if record.stack_info:
            fields["stack"] = record.stack_info[-MESSAGE_MAX:]
        return json.dumps(fields)


class TextFormatter(logging.Formatter):
    """Formats a record as one line of text. Only tracebacks span several lines."""

    def __init__(self, node: str = "") -> None:
        """A worker's lines have its name, because they go into the log of its parent."""
        super().__init__(TEXT.replace("%(name)s", f"{node.replace('%', '%%')} %(name)s") if is_worker(node) else TEXT)

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Escape the message, so that untrusted text cannot start a new line or control the terminal."""
        return safe(super().formatMessage(record)[:MESSAGE_MAX])


def _message(record: logging.LogRecord) -> str:
    """Return the formatted message, or the raw message and arguments if they do not match."""
    try:
        return record.getMessage()
    except Exception:
        return f"{record.msg} {record.args!r}"


def _plain(value: object) -> object:
    """Return the value, or its truncated repr if it is too long or not serializable as JSON."""
    try:
        return value if len(json.dumps(value, allow_nan=False)) <= MESSAGE_MAX else repr(value)[:MESSAGE_MAX]
    except (TypeError, ValueError, RecursionError):
        return repr(value)[:MESSAGE_MAX]


def configure(format: str = "text", level: str = "info", node: str = "", stream: TextIO | None = None) -> None:
    """Send this process's log to `stream` (default: standard error), replacing any existing handlers.

    `format` is "text" or "json", and `level` is the minimum log level. `node` is added to each JSON object. Raises
    ConfigError for an unknown format or level.
    """
    for name, value, allowed in (("log_format", format, FORMATS), ("log_level", level, LEVELS)):
        if value not in allowed:
            raise ConfigError(f"{name} is {value!r}; it must be one of {', '.join(allowed)}.")
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(JsonFormatter(node) if format == "json" else TextFormatter(node))
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
