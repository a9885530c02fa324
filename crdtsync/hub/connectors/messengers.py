"""Sends a message to a chat service, a mailbox or a webhook, through Apprise.

A URL is a secret, and the libraries log parts of it.  So their log records are dropped while a thread is in here, and
an error has only this module's own words.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Literal, NamedTuple

from crdtsync.config import is_loopback
from crdtsync.hub.kit.errors import Unavailable
from crdtsync.support.extras import install_advice

TYPES = {"problem": "failure", "warning": "warning", "ended": "success", "test": "info"}  # as Apprise names them
LOGGERS = (
    "apprise", "urllib3.connectionpool", "urllib3.connection", "urllib3.poolmanager", "urllib3.util.retry",
    "requests_oauthlib.oauth1_auth", "oauthlib.oauth1.rfc5849",
)  # fmt: skip
ANSWER_SECONDS = 30.0  # unless the URL has `rto`.  A receiver that answers too late gets the message again and again
LENGTH_MAX = 3000  # of a body, or less if the service says so
USABLE_SHARE = 0.8  # of that, since escapes take room
# The places within a tag, a mention, a Markdown link or a URL.  Not all services escape these in plain text.
MARKUP = re.compile(r"(?<=[<@])(?=\S)|(?<=\])(?=[(\[])|(?<=:)(?=//)|(?<=\bwww)(?=\.)", re.IGNORECASE)
ZERO_WIDTH_SPACE = "\u200b"
HTTP_STATUS = re.compile(r"\berror[= ](\d{3})\b")

_logged: ContextVar[list[str] | None] = ContextVar("logged", default=None)


class Message(NamedTuple):
    level: Literal["problem", "warning", "ended", "test"]
    title: str
    details: list[str]  # lines, which are cut if the service has too little room
    closing: list[str]  # the lines after them


class Messenger:
    def __init__(self, url: str) -> None:
        """It does not connect.  Raises ValueError."""
        try:
            import apprise
        except ImportError:
            raise ValueError(f"Notifications need Apprise. {install_advice('notify')}") from None
        asset = apprise.AppriseAsset(
            app_id="crdtsync", app_desc="crdtsync", app_url="", image_url_mask="", image_url_logo=""
        )
        with _captured_log():
            self._service: Any = apprise.Apprise.instantiate(url, asset=asset)
        if self._service is None or not self._service.enabled:
            raise ValueError(
                "Apprise cannot use this `url`. It has a form such as slack://A/B/C, jsons://HOST/PATH or "
                "mailtos://USER:PASSWORD@HOST?to=ADDRESS; see https://appriseit.com/services/"
            )
        self._service.redirects = False  # a redirected POST would count as delivered without its body
        if not re.search(r"[?&]rto=", url):
            self._service.socket_read_timeout = ANSWER_SECONDS
        self._scheme = url.partition("://")[0].lower()

    @property
    def is_exposed(self) -> bool:
        """Whether a message would leave this machine without TLS."""
        service = self._service
        if hasattr(service, "smtp_host"):
            return bool(service.secure_mode == "insecure") and not is_loopback(
                (service.smtp_host or service.host).strip("[]")
            )
        plain = service.protocol if isinstance(service.protocol, tuple | list) else [service.protocol]
        is_plain = self._scheme in (*plain, "http") and service.secure_protocol and not service.secure
        return bool(is_plain) and not is_loopback((service.host or "").strip("[]"))

    def send(self, message: Message) -> None:
        """Raises Unavailable."""
        closing = "\n".join(map(inert, message.closing))
        room = max(int(USABLE_SHARE * min(self._service.body_maxlen, LENGTH_MAX)) - len(closing), 1)
        details = "\n".join(map(inert, message.details))
        body = f"{details if len(details) <= room else details[:room] + '…'}\n\n{closing}".strip()
        with _captured_log() as logged:
            try:
                is_sent = self._service.notify(
                    body=body, title=inert(message.title), notify_type=TYPES[message.level], body_format="text",
                    overflow="truncate",
                )  # fmt: skip
            except Exception as error:  # its text may have the URL
                raise Unavailable(f"Apprise has failed with {type(error).__name__}.") from None
        if not is_sent:
            status = HTTP_STATUS.search(" ".join(logged))
            raise Unavailable(
                f"It answered HTTP {status[1]}." if status else "It cannot be reached, or refuses the message."
            )


def inert(text: str) -> str:
    """Return a text as one line in which no service finds a tag, a mention or a URL."""
    printable = "".join(each if each.isprintable() else " " for each in text)
    return MARKUP.sub(ZERO_WIDTH_SPACE, printable)


@contextmanager
def _captured_log() -> Iterator[list[str]]:
    for name in LOGGERS:
        logging.getLogger(name).addFilter(_capture)
    lines: list[str] = []
    token = _logged.set(lines)
    try:
        yield lines
    finally:
        _logged.reset(token)


def _capture(record: logging.LogRecord) -> bool:
    if (lines := _logged.get()) is not None and record.levelno >= logging.WARNING:
        lines.append(record.getMessage())
    return lines is None
