"""Redis streams.  An entry has a message's body in one field, and its headers in the others."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any

from crdtsync.hub.connector import IDLE_SECONDS, Backlog, Event, Gap, Page, Write
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.redis.client import PAGE, Client, pack, pairs, refused
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.spec import Flow

KEY_FIELD = "key"
CONSUMER = "hub"  # the same on every node, so that a node that takes over inherits the pending entries
BLOCK_ENTRIES = 100  # Redis trims whole blocks, which by default have at most this many entries
TRIMMED = "trimmed or deleted before the hub stored {}. Send again what is missing, and keep the stream longer."
UNREAD = "Entries that the hub had not read are lost. Send again what is missing."

Entries = dict[str, list[Any]]  # stream -> [id, fields] for each entry; no fields if it is gone


def append(flow: Flow, writes: Sequence[Write]) -> list[bytes]:
    """The packed commands that add an entry for each write."""
    options, commands = flow.options, []
    for write in writes:
        body, headers = messages.encode(flow, write, options.format)
        fields = (KEY_FIELD, write.key, options.body_field, body, *chain.from_iterable(headers.items()))
        commands.append(pack(("XADD", flow.resource, "*", *fields)))
    return commands


def send(client: Client, flow: Flow, packed: list[bytes]) -> None:
    """Run the commands of `append`.  Then trim the stream, but only of what every consumer group has acknowledged."""
    stream, max_length = flow.resource, flow.options.max_length
    *_, length, groups = client.transaction([*packed, pack(("XLEN", stream)), pack(("XINFO", "GROUPS", stream))])
    if (excess := length - max_length) < min(BLOCK_ENTRIES, max_length):
        return
    groups = list(map(pairs, groups))
    summaries = client.attempt(*[("XPENDING", stream, group["name"]) for group in groups if group["pending"]])
    if any(map(refused, summaries)):  # a group has just been destroyed
        return
    needed = [group["last-delivered-id"] for group in groups] + [oldest for _, oldest, *_ in summaries if oldest]
    threshold = ("MINID", "~", min(needed, key=_order)) if needed else ("MAXLEN", "~", max_length)
    client.call(("XTRIM", stream, *threshold, "LIMIT", excess))


def erase(client: Client, stream: str, keys: set[bytes]) -> None:
    """Delete the entries about these records.  A stream has no index, so this reads all of it."""
    start = b"-"
    while entries := client.call(("XRANGE", stream, start, "+", "COUNT", PAGE))[0]:
        if ids := [id for id, fields in entries if pairs(fields).get(KEY_FIELD) in keys]:
            client.call(("XDEL", stream, *ids))
        if len(entries) < PAGE:
            return
        start = b"(" + entries[-1][0]


def _order(id: bytes) -> tuple[int, int]:
    milliseconds, _, sequence = id.partition(b"-")
    return int(milliseconds), int(sequence)


class Reader:
    """Reads the streams of some flows as a member of a consumer group.

    The group keeps the hub's place.  The position has the id of the last stored entry of each stream, which shows that
    a group has vanished or gone back.  Release 0.2 stored only a word.
    """

    def __init__(self, client: Client, flows: Sequence[Flow], group: str, claim_after: float) -> None:
        self.client, self.group, self.claim_after = client, group, claim_after
        self.streams = {flow.resource: flow.options for flow in flows}
        self._stored: dict[str, bytes] = {}
        self._unread: dict[str, int] = {}  # as last reported by Redis

    def pages(self, position: Any) -> Iterator[Page]:
        if isinstance(position, dict):
            self._stored = {stream: id for stream, id in position.items() if stream in self.streams}
        for stream, options in self.streams.items():
            yield from self._join(stream, "$" if position is None and options.start == "latest" else "0")
        yield Page(position=dict(self._stored))
        while pending := self._read("0"):
            yield from self._deliver(pending)
        claimed = -math.inf
        while True:
            for stream in self.streams:
                yield from self._report_losses(stream)
            if time.monotonic() - claimed >= self.claim_after / 2:
                claimed = time.monotonic()
                yield from self._claim()
            found = self._read(">")
            yield from self._deliver(found, self._backlog(found))

    def _join(self, stream: str, start: str | bytes) -> Iterator[Page]:
        """Create the group if it is absent.  A gap comes first, because a crash after that would hide it."""
        if self.client.call(("EXISTS", stream))[0] and (group := self._state(stream)[1]) is not None:
            self._stored.setdefault(stream, group["last-delivered-id"])
            return
        if stream in self._stored and self._has_last_stored(stream):
            start = self._stored[stream]
        elif stream in self._stored:
            yield Page(gaps=[Gap(f"The stream {stream} or its group was deleted. {UNREAD}", resource=stream)])
        self.client.call(("XGROUP", "CREATE", stream, self.group, start, "MKSTREAM"))
        info, group = self._state(stream)
        if group is not None:
            self._stored[stream] = group["last-delivered-id"]
            list(self._report_trimmed(stream, info, group))  # a new group has missed nothing; this sets its count

    def _has_last_stored(self, stream: str) -> bool:
        id = self._stored[stream]
        return bool(self.client.call(("XRANGE", stream, id, id))[0])

    def _state(self, stream: str) -> tuple[dict[str, Any], dict[str, Any] | None]:
        """What XINFO says about a stream, and about our group if it exists."""
        info, groups = self.client.transaction([pack(("XINFO", what, stream)) for what in ("STREAM", "GROUPS")])
        return pairs(info), next((group for group in map(pairs, groups) if group["name"] == self.group.encode()), None)

    def _read(self, start: str) -> Entries:
        """Our pending entries with "0", or new ones with ">"."""
        limits = ("COUNT", PAGE, "BLOCK", int(IDLE_SECONDS * 1000))
        streams = ("STREAMS", *self.streams, *[start] * len(self.streams))
        (reply,) = self.client.call(("XREADGROUP", "GROUP", self.group, CONSUMER, *limits, *streams))
        return {stream.decode(): entries for stream, entries in reply or () if entries}

    def _claim(self) -> Iterator[Page]:
        """Take over what other members of the group have left unacknowledged."""
        idle = int(self.claim_after * 1000)
        for stream in self.streams:
            cursor = b"0"
            while cursor != b"0-0":
                command = ("XAUTOCLAIM", stream, self.group, CONSUMER, idle, cursor, "COUNT", PAGE)
                ((cursor, entries, *gone),) = self.client.call(command)
                if found := [*filter(None, entries), *[[id, None] for ids in gone for id in ids]]:
                    yield from self._deliver({stream: found})

    def _report_losses(self, stream: str) -> Iterator[Page]:
        info, group = self._state(stream)
        if group is None:  # the next read fails, and the group is created again
            return
        self._unread[stream], last = group.get("lag") or 0, group["last-delivered-id"]
        # An operator may have set the group back, to have entries read again.  Then the stream has not gone back.
        if _order(last) < _order(self._stored[stream]) and not self._has_last_stored(stream):
            self._stored[stream] = last
            gap = Gap(f"The stream {stream} has gone back to an earlier state. {UNREAD}", resource=stream)
            yield Page(position=dict(self._stored), gaps=[gap])
        yield from self._report_trimmed(stream, info, group)

    def _report_trimmed(self, stream: str, info: dict[str, Any], group: dict[str, Any]) -> Iterator[Page]:
        """Report entries that were trimmed before the group read them.  Redis counts them from version 7."""
        if "entries-added" not in info:
            return
        last, read = group["last-delivered-id"], group["entries-read"]
        behind_all = not info["first-entry"] or _order(last) < _order(info["first-entry"][0])
        if read is None and last == info["last-generated-id"]:
            passed = info["entries-added"]
        elif behind_all:
            passed = info["entries-added"] - info["length"]
        else:
            return
        if read is not None and passed > read:
            reason = f"{passed - read} entries were {TRIMMED.format('them')}"
            notice = Event(stream, {"after": last.decode(), "count": passed - read}, error=reason)
            yield Page([notice], gaps=[Gap(f"In the stream {stream}, {reason}", resource=stream)])
        if read != passed:
            self.client.call(("XGROUP", "SETID", stream, self.group, last, "ENTRIESREAD", passed))

    def _backlog(self, found: Entries) -> Backlog:
        """A read that is not full has reached the end of its stream."""
        full = {stream: entries for stream, entries in found.items() if len(entries) >= PAGE}
        size = sum(max(self._unread.get(stream, 0) - len(entries), 1) for stream, entries in full.items())
        reached = min((_order(entries[-1][0])[0] for entries in full.values()), default=0)  # in milliseconds
        seconds = max(time.time() - reached / 1000, 0) if reached >= messages.MILLISECONDS_FROM else None
        return Backlog(size, "entries", seconds)

    def _deliver(self, found: Entries, backlog: Backlog | None = None) -> Iterator[Page]:
        events, gaps = [], []
        for stream, entries in found.items():
            events += [event for entry in entries for event in self._events(stream, *entry)]
            self._stored[stream] = max(self._stored[stream], *(id for id, _ in entries), key=_order)
            if gone := sum(fields is None for _, fields in entries):
                reason = f"In the stream {stream}, {gone} entries were {TRIMMED.format('them')}"
                gaps.append(Gap(reason, resource=stream))
        yield Page(events, dict(self._stored), gaps=gaps, backlog=backlog)
        ids = {stream: [id for id, _ in entries] for stream, entries in found.items()}
        self.client.call(*[("XACK", stream, self.group, *each) for stream, each in ids.items()])

    def _events(self, stream: str, id: bytes, flat: list[bytes] | None) -> list[Event]:
        if flat is None:
            return [Event(stream, {"entry": id.decode()}, error=f"Entry {id.decode()} was {TRIMMED.format('it')}")]
        fields = pairs(flat)
        body = fields.pop(self.streams[stream].body_field, None)
        try:
            texts = {name: value.decode() for name, value in fields.items()}
        except UnicodeDecodeError:
            return [messages.unreadable(stream, b" ".join(flat), f"Entry {id.decode()} is not UTF-8")]
        headers = {name.lower(): value for name, value in texts.items()}
        milliseconds, sequence = _order(id)
        known: dict[str, Any] = {"time": milliseconds / 1000, "version": milliseconds * 1_000_000 + sequence}
        if known["version"] >= 2**63 or sequence >= 1_000_000:
            return [messages.unreadable(stream, b" ".join(flat), f"The id {id.decode()} is too large. Use XADD with *")]
        if milliseconds < messages.MILLISECONDS_FROM:  # the producer chose the id, so it is not a time
            known["time"] = None
        if body is not None:
            return messages.decode(stream, body, headers, **known)
        record = {name: value for name, value in texts.items() if not name.startswith("crdtsync-")}
        record.pop(context.PARENT, None)
        record.pop(context.STATE, None)
        return messages.from_value(stream, record, headers, **known)


def group_object(stream: str, group: str) -> HubObject:
    stays = f"Other programs may read with it. If none does, run: XGROUP DESTROY {stream} {group}"
    return HubObject("consumer group", group, stream, serves_reading=True, stays=stays)
