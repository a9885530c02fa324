"""Parses the ranges of a sorted set, by rank, by score or by name, and finds their positions in its ranking."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from operator import itemgetter

from crdtsync.redis.commands.arguments import syntax_error, to_float, to_integer
from crdtsync.redis.replies import ErrorReply
from crdtsync.redis.scores import Entry, Ranking

Span = Callable[[Ranking], range]  # gives the positions, in ascending order
BY_RANK, BY_SCORE, BY_NAME = b"BYRANK", b"BYSCORE", b"BYLEX"


def to_span(kind: bytes, low: bytes, high: bytes) -> Span:
    if kind == BY_RANK:
        first, last = to_integer(low), to_integer(high)
        return lambda ranking: range(len(ranking))[first : last + 1 or None]
    to_bound = _score_bound if kind == BY_SCORE else _name_bound
    start, stop = to_bound(low, is_upper=False), to_bound(high, is_upper=True)
    return lambda ranking: range(start(ranking), stop(ranking))


def _score_bound(bound: bytes, is_upper: bool) -> Callable[[Ranking], int]:
    score = to_float(bound.removeprefix(b"(") or b"0", "min or max is not a float")
    if bound.startswith(b"(") != is_upper:  # the position is after the members with this score
        if score == math.inf:
            return len
        score = math.nextafter(score, math.inf)
    return lambda ranking: ranking.order.bisect_left((score,))


def _name_bound(bound: bytes, is_upper: bool) -> Callable[[Ranking], int]:
    if bound in (b"-", b"+"):
        return lambda ranking: len(ranking) if bound == b"+" else 0
    if not bound.startswith((b"(", b"[")):
        raise ErrorReply("min or max not valid string range item")
    find = bisect_right if bound.startswith(b"(") != is_upper else bisect_left
    return lambda ranking: find(ranking.order, bound[1:], key=itemgetter(1))


def entries_at(ranking: Ranking, positions: range) -> list[Entry]:
    """Return the entries at consecutive positions, which may descend."""
    if not positions:
        return []
    first, last = sorted((positions[0], positions[-1]))
    return list(ranking.order.islice(first, last + 1, reverse=positions.step < 0))


class Selection:
    """It holds what follows the key in ZRANGE or one of its relatives, whose `name` is in upper case."""

    def __init__(self, name: bytes, arguments: list[bytes]) -> None:
        self.with_scores, self._is_reversed = False, name.startswith(b"ZREV")
        self._kind = next((kind for kind in (BY_SCORE, BY_NAME) if name.endswith(kind)), BY_RANK)
        self._offset, self._count = 0, -1
        self._parse_options(name, arguments[2:])
        if self._count != -1 and self._kind == BY_RANK:
            raise ErrorReply("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
        if self.with_scores and self._kind == BY_NAME:
            raise ErrorReply("syntax error, WITHSCORES not supported in combination with BYLEX")
        low, high = arguments[1::-1] if self._is_reversed and self._kind != BY_RANK else arguments[:2]
        self._span = to_span(self._kind, low, high)

    def _parse_options(self, name: bytes, options: list[bytes]) -> None:
        is_general, at = name in (b"ZRANGE", b"ZRANGESTORE"), 0
        while at < len(options):
            option = options[at].upper()
            if option == b"WITHSCORES" and name != b"ZRANGESTORE":
                self.with_scores = True
            elif option == b"LIMIT" and at + 2 < len(options):
                self._offset, self._count = to_integer(options[at + 1]), to_integer(options[at + 2])
                at += 2
            elif option == b"REV" and is_general and not self._is_reversed:
                self._is_reversed = True
            elif option in (BY_SCORE, BY_NAME) and is_general and self._kind == BY_RANK:
                self._kind = option
            else:
                raise syntax_error()
            at += 1

    def entries(self, ranking: Ranking) -> list[Entry]:
        span, direction = self._span(ranking), -1 if self._is_reversed else 1
        if self._kind == BY_RANK:
            return entries_at(ranking, range(len(ranking))[::direction][span.start : span.stop])
        stop = None if self._count < 0 else self._offset + self._count
        return [] if self._offset < 0 else entries_at(ranking, span[::direction][self._offset : stop])
