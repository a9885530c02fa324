"""RabbitMQ: consumes queues and acknowledges what is on disk; publishes with confirms."""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Iterator, Sequence
from functools import partial
from operator import methodcaller
from typing import Annotated, Any, ClassVar
from urllib.parse import urlsplit

import pika
from msgspec import Meta

from crdtsync.config import is_loopback
from crdtsync.hub.capabilities import CanStream, CanWrite
from crdtsync.hub.connector import IDLE_SECONDS, Backlog, Connector, Event, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors import cloudevents, messages
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.rabbitmq.session import Refused, Session
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Flow, Table

SHORT_STRING_MAX = 255
HEADER_BYTES_MAX = 64 << 10  # all headers must fit into one frame
PRECONDITION_FAILED = 406


class RabbitMQ(Connector, CanStream, CanWrite):
    class Settings(Table, kw_only=True):
        url: Annotated[
            str,
            about(
                "The broker, as `amqps://user:password@host/vhost`. For a loopback address, `amqp://` is allowed too. "
                "Append `?heartbeat=30`, for example, to override the broker's heartbeat interval."
            ),
        ]
        username: Annotated[
            str, about("The user's name. It needs no percent-encoding.", default="the name in `url`, or else `guest`")
        ] = ""
        password: Annotated[
            str,
            about(
                "The user's password. It needs no percent-encoding.", default="the password in `url`, or else `guest`"
            ),
        ] = ""
        ca_file: Annotated[
            str,
            about(
                "A file with the certificate authorities that verify the broker's certificate for `amqps://`. The "
                "host name is always verified.",
                default="the operating system's authorities",
            ),
        ] = ""
        cert_file: Annotated[str, about("The file with a client certificate.")] = ""
        key_file: Annotated[str, about("The private key of `cert_file`.")] = ""
        insecure: Annotated[bool, about("Allows an `amqp://` URL that is not a loopback address.")] = False
        prefetch: Annotated[
            int, Meta(ge=1, le=65_535), about("How many unacknowledged messages the hub may hold from each queue.")
        ] = 1000
        timeout: Annotated[
            Seconds, about("How long the hub waits for each reply or publisher confirm from the broker.")
        ] = Seconds(30)

        def __post_init__(self) -> None:
            parts = urlsplit(self.url)
            if parts.scheme not in ("amqp", "amqps") or not parts.hostname:
                raise ValueError("`url` must start with amqps:// or amqp:// and name a host")
            if parts.scheme == "amqp" and not self.insecure and not is_loopback(parts.hostname):
                raise ValueError("`url` is plaintext beyond this machine. Use amqps://, or set insecure = true")
            if parts.scheme == "amqp" and (self.ca_file or self.cert_file):
                raise ValueError("Certificates are used only with TLS. Use amqps://")
            try:
                pika.URLParameters(self.url)
            except (ValueError, TypeError, SyntaxError) as error:
                raise ValueError(f"`url` is not valid: {error}") from None

    class Options(Table, kw_only=True):
        format: messages.FormatOption = "json"
        exchange: Annotated[str, about("Outbound: the exchange to publish to.", default="the default exchange")] = ""

    counts_deliveries = True

    # (system, queue) that the broker has refused to let the hub consume.  It outlives an instance; see `_consume`.
    _refused: ClassVar[set[tuple[str, str]]] = set()
    _session: Session | None = None
    _published = 0  # the delivery tag of the last message published in this session

    def _connect(self) -> Session:
        self.close()
        settings = self.settings
        parameters: Any = pika.URLParameters(settings.url)
        parameters.client_properties = {"connection_name": f"crdtsync {self.system.name}"}
        if settings.username:
            parameters.credentials = pika.PlainCredentials(settings.username, settings.password)
        if urlsplit(settings.url).scheme == "amqps":
            authority = self.folder / settings.ca_file if settings.ca_file else None
            try:
                context = ssl.create_default_context(cafile=authority)
                if settings.cert_file:
                    key = self.folder / (settings.key_file or settings.cert_file)
                    context.load_cert_chain(self.folder / settings.cert_file, key)
            except OSError as error:
                raise Unavailable(f"Cannot load ca_file, cert_file or key_file: {error}.") from None
            parameters.ssl_options = pika.SSLOptions(context, parameters.host)
        self._session, self._published = Session(parameters, settings.timeout), 0
        return self._session

    def validate(self) -> list[Problem]:
        return messages.broker_problems(self.flows, "queue") + [
            Problem(f"`{key}` must have at most {SHORT_STRING_MAX} bytes.", flow, key)
            for flow in self.flows
            for key, name in (("resource", flow.resource), ("exchange", flow.options.exchange))
            if len(name.encode()) > SHORT_STRING_MAX
        ]

    def check(self) -> list[Problem]:
        found = []
        for flow in self.flows:
            session, exchange = self._connect(), flow.options.exchange if flow.outbound else ""
            try:
                if exchange:
                    session.call("exchange_declare", exchange=exchange, passive=True)
                else:
                    session.call("queue_declare", queue=flow.resource, passive=True)
            except Refused as error:
                key = "exchange" if exchange else "resource"
                found.append(Problem(f"{error} Declare it, and grant access to it.", flow, key))
        return found

    def stream(self, position: Any) -> Iterator[Page]:
        """The position is the last version: the time of arrival, raised where needed to keep the queue's order."""
        session, version = self._connect(), position or 0
        names = sorted({flow.resource for flow in self.flows if flow.inbound})
        self._consume(session, names)
        yield Page()
        waiting, counted = Backlog(0, "messages"), -math.inf
        while True:
            events, tag = [], 0
            while delivery := session.take(0 if tag else IDLE_SECONDS):
                name, tag, properties, body = delivery
                version = max(time.time(), version + messages.TICK)
                events += _decode(name, properties, body, version)
            if not tag:
                waiting = Backlog(0, "messages")
            elif time.monotonic() - counted >= messages.BACKLOG_SECONDS:
                replies = [session.call("queue_declare", queue=name, passive=True) for name in names]
                waiting = Backlog(sum(reply.method.message_count for reply in replies), "messages")
                counted = time.monotonic()
            yield Page(events, version if tag else None, backlog=waiting)
            if tag:
                session.run(methodcaller("basic_ack", tag, multiple=True))

    def _consume(self, session: Session, names: list[str]) -> None:
        """Start to consume all queues, or fail before a message is taken.

        A refusal closes the channel, which returns the messages of the other queues, and a quorum queue drops a message
        that returns too often.  A missing permission or another program's exclusive consumer shows only when the hub
        tries to consume, so such a queue comes first in every later attempt.
        """

        def deliver(name: str, _: Any, method: Any, properties: Any, body: bytes) -> None:
            session.received.put((name, method.delivery_tag, properties, body))

        for name in names:
            session.call("queue_declare", queue=name, passive=True)
        session.call("basic_qos", prefetch_count=self.settings.prefetch)
        cancelled = "a queue was deleted or has moved"
        session.run(lambda channel: channel.add_on_cancel_callback(lambda _: session.fail(cancelled)))
        for name in sorted(names, key=lambda name: (self.system.name, name) not in self._refused):
            try:
                session.call("basic_consume", queue=name, on_message_callback=partial(deliver, name))
            except Unavailable:
                self._refused.add((self.system.name, name))
                raise
            self._refused.discard((self.system.name, name))

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        results, outgoing = [Result() for _ in writes], {}
        for index, write in enumerate(writes):
            body, headers = messages.encode(flow, write, flow.options.format)
            if sum(map(len, headers.values())) > HEADER_BYTES_MAX:
                results[index] = Result("rejected", "The key and correlation id are too long for AMQP headers.")
            else:
                outgoing[index] = (body, _properties(write, headers))
        try:
            self._publish(flow, list(outgoing.values()))
        except Refused as error:
            if error.code != PRECONDITION_FAILED:
                raise
            if len(writes) > 1:  # a message is too large, and the broker does not say which
                return [self.write(flow, [write])[0] for write in writes]
            return [Result("rejected", str(error))]
        return results

    def _publish(self, flow: Flow, outgoing: list[tuple[bytes, Any]]) -> None:
        """Returns once the broker has confirmed every message."""
        session = self._session
        if session is None or session.failure:
            session = self._connect()
            received = session.received
            session.run(lambda channel: channel.add_on_return_callback(lambda _, method, *rest: received.put(method)))
            session.call("confirm_delivery", ack_nack_callback=lambda frame: received.put(frame.method))

        def send(channel: Any) -> None:
            for body, properties in outgoing:
                channel.basic_publish(flow.options.exchange, flow.resource, body, properties, mandatory=True)

        pending = set(range(self._published + 1, self._published + 1 + len(outgoing)))
        self._published += len(outgoing)
        session.run(send)
        while pending:
            reply = session.wait()
            if isinstance(reply, pika.spec.Basic.Return):
                raise session.fail(f"no queue takes the routing key {flow.resource}. Declare or bind one")
            if isinstance(reply, pika.spec.Basic.Nack):
                raise session.fail(f"a queue for {flow.resource} refused a message. It may be full")
            tag = reply.delivery_tag
            pending -= {each for each in pending if each <= tag} if reply.multiple else {tag}

    def close(self) -> None:
        if self._session is not None:
            self._session.close()
            self._session = None


def _text(value: Any) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else "" if value is None else str(value)


def _decode(queue: str, properties: Any, body: bytes, version: float) -> list[Event]:
    headers = {_text(name).lower(): _text(value) for name, value in (properties.headers or {}).items()}
    headers.setdefault("content-type", _text(properties.content_type))
    headers.setdefault(messages.CORRELATION, cloudevents.escape(_text(properties.correlation_id)))
    try:
        sent = messages.seconds(properties.timestamp) if properties.timestamp else None
    except ValueError:
        sent = None
    id = f"{queue} {_text(properties.message_id)}" if properties.message_id else ""
    return messages.decode(queue, body, headers, id=id, time=sent, version=version)


def _properties(write: Write, headers: dict[str, str]) -> Any:
    short = {name: value for name, value in headers.items() if len(value) <= SHORT_STRING_MAX}
    return pika.BasicProperties(
        content_type=headers["content-type"],
        headers=dict(headers),
        delivery_mode=2,  # persistent
        message_id=short.get(messages.ID),
        correlation_id=short.get(messages.CORRELATION),
        timestamp=int(write.time) if write.time > 0 else None,
    )
