"""Global transaction ids, and sets of them.  MySQL and MariaDB each have their own kind."""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from functools import lru_cache
from uuid import UUID

# The source of a transaction and its number there.  A source is "uuid" or "uuid:tag", or in MariaDB "domain-server".
Gtid = tuple[str, int]


class GtidSet(ABC):
    count: int  # of its transactions, which grows along the log and is the same on a replica

    @abstractmethod
    def add(self, gtid: Gtid) -> None: ...

    @abstractmethod
    def count_with(self, gtid: Gtid) -> int:
        """The count after `add`."""

    @abstractmethod
    def includes(self, other: GtidSet) -> bool: ...

    @abstractmethod
    def __str__(self) -> str:
        """As the server spells it."""


def parse(text: str, *, is_mariadb: bool) -> GtidSet:
    return DomainEnds(text) if is_mariadb else Intervals(text)


class DomainEnds(GtidSet):
    """MariaDB numbers the transactions of each domain, whichever server makes them.  The last stands for them all.

    The text may have several for a domain, as `gtid_binlog_state` has the last of each server.
    """

    def __init__(self, text: str) -> None:
        pairs = [part.strip().rpartition("-") for part in text.split(",") if part.strip()]
        self._by_source = {source: int(number) for source, _, number in pairs}
        self._ends = {_domain(source): (source, number) for source, number in self._by_source.items()}
        self.count = sum(number for _, number in self._ends.values())

    def add(self, gtid: Gtid) -> None:
        source, number = gtid
        domain = _domain(source)
        self.count += number - self._ends.get(domain, ("", 0))[1]
        self._ends[domain], self._by_source[source] = gtid, number

    def count_with(self, gtid: Gtid) -> int:
        return self.count + gtid[1] - self._ends.get(_domain(gtid[0]), ("", 0))[1]

    def includes(self, other: GtidSet) -> bool:
        return isinstance(other, DomainEnds) and all(
            self._by_source.get(source, 0) >= number for source, number in other._ends.values()
        )

    def __str__(self) -> str:
        return ",".join(f"{source}-{number}" for source, number in self._ends.values())


@lru_cache(maxsize=64)
def _domain(source: str) -> str:
    return source.partition("-")[0]


class Intervals(GtidSet):
    """MySQL numbers the transactions of each source, and a replica may apply them out of order."""

    def __init__(self, text: str) -> None:
        self._intervals: dict[str, list[list[int]]] = {}  # each is a first and a last number; in order
        for server, *parts in (each.strip().split(":") for each in text.split(",")):
            source = server
            for part in parts:
                if part[0].isdigit():
                    first, _, last = part.partition("-")
                    self._intervals.setdefault(source, []).append([int(first), int(last or first)])
                else:
                    source = f"{server}:{part}"
        self.count = sum(last - first + 1 for each in self._intervals.values() for first, last in each)

    def add(self, gtid: Gtid) -> None:
        source, number = gtid
        intervals = self._intervals.get(source, [])
        if intervals and intervals[-1][1] + 1 == number:
            intervals[-1][1] = number
        elif self._covers(source, number, number):
            return
        else:
            self._intervals[source] = _merged(sorted([*intervals, [number, number]]))
        self.count += 1

    def count_with(self, gtid: Gtid) -> int:
        return self.count + 1

    def includes(self, other: GtidSet) -> bool:
        return isinstance(other, Intervals) and all(
            self._covers(source, *interval) for source, each in other._intervals.items() for interval in each
        )

    def _covers(self, source: str, first: int, last: int) -> bool:
        return any(low <= first and last <= high for low, high in self._intervals.get(source, ()))

    def __str__(self) -> str:
        return ",".join(
            source + "".join(f":{first}-{last}" for first, last in each) for source, each in self._intervals.items()
        )

    def encode(self) -> bytes:
        """For the request of the log.  The form with tags needs MySQL 8.3, and so do tags."""
        has_tags, sources = any(":" in source for source in self._intervals), len(self._intervals)
        parts = [struct.pack("<Q", 1 << 56 | sources << 8 | 1 if has_tags else sources)]
        for source, intervals in sorted(self._intervals.items()):
            server, _, tag = source.partition(":")
            parts += [UUID(server).bytes, bytes([len(tag) << 1]) + tag.encode() if has_tags else b""]
            parts.append(struct.pack("<Q", len(intervals)))
            parts += [struct.pack("<QQ", first, last + 1) for first, last in intervals]
        return b"".join(parts)


def _merged(intervals: list[list[int]]) -> list[list[int]]:
    merged = intervals[:1]
    for interval in intervals[1:]:
        if merged[-1][1] + 1 == interval[0]:
            merged[-1][1] = interval[1]
        else:
            merged.append(interval)
    return merged
