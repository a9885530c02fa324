"""Computes the unions, intersections and differences of sorted sets."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable

from crdtsync.redis.commands.arguments import syntax_error, to_float, to_integer, to_natural
from crdtsync.redis.contents import members_of
from crdtsync.redis.keyspace import Keyspace
from crdtsync.redis.replies import ErrorReply
from crdtsync.redis.scores import Entry, ranking

AGGREGATES: dict[bytes, Callable[[float, float], float]] = {b"SUM": operator.add, b"MIN": min, b"MAX": max}


class Combination:
    """It reads the sets of ZUNION or a relative, whose `name` is in upper case. `arguments` start with their count."""

    def __init__(self, space: Keyspace, name: bytes, arguments: list[bytes]) -> None:
        if (count := to_integer(arguments[0])) < 1:
            raise ErrorReply(f"at least 1 input key is needed for '{name.decode().lower()}' command")
        if count >= len(arguments):
            raise syntax_error()
        self._name, self._sets = name, [_entries_of(space, key) for key in arguments[1 : 1 + count]]
        self._weights, self._aggregate = [1.0] * count, AGGREGATES[b"SUM"]
        self.with_scores, self.limit = False, 0
        self._parse_options(arguments[1 + count :])

    def _parse_options(self, options: list[bytes]) -> None:
        name, count, at = self._name, len(self._sets), 0
        has_weights = not name.startswith((b"ZDIFF", b"ZINTERCARD"))
        while at < len(options):
            option, following = options[at].upper(), options[at + 1 : at + 1 + count]
            if option == b"WEIGHTS" and has_weights and len(following) == count:
                self._weights = [to_float(each, "weight value is not a float") for each in following]
                at += 1 + count
            elif option == b"AGGREGATE" and has_weights and following and following[0].upper() in AGGREGATES:
                self._aggregate, at = AGGREGATES[following[0].upper()], at + 2
            elif option == b"WITHSCORES" and not name.endswith((b"STORE", b"CARD")):
                self.with_scores, at = True, at + 1
            elif option == b"LIMIT" and name == b"ZINTERCARD" and following:
                self.limit, at = to_natural(following[0], "LIMIT can't be negative"), at + 2
            else:
                raise syntax_error()

    def entries(self) -> list[Entry]:
        """Return the result, in order."""
        sets = self._sets
        if self._name.startswith(b"ZDIFF"):
            return sorted(entry for member, entry in sets[0].items() if not any(member in each for each in sets[1:]))
        # Redis adds the scores of the smallest set first, which decides how the sums are rounded.
        weighted = sorted(zip(sets, self._weights, strict=True), key=lambda pair: len(pair[0]))
        common = [member for member in weighted[0][0] if all(member in each for each in sets)]
        found: dict[bytes, float] = {}
        for entries, weight in weighted:
            for member in entries if self._name.startswith(b"ZUNION") else common:
                score = _number(entries[member][0] * weight)
                found[member] = _number(self._aggregate(found[member], score)) if member in found else score
        return sorted((score, member) for member, score in found.items())


def _entries_of(space: Keyspace, key: bytes) -> dict[bytes, Entry]:
    head = space.key(key)
    if space.type_of(head) == b"set":
        return {member: (1.0, member) for member in members_of(space, head)}
    return ranking(space, head).entries


def _number(score: float) -> float:
    return 0.0 if math.isnan(score) else score
