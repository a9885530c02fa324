"""The names that the rows of the table use, and the states in which their keys start."""

from __future__ import annotations

from dataclasses import make_dataclass
from decimal import Decimal
from hashlib import sha1
from itertools import chain
from typing import Any, NamedTuple

import msgspec


class Size(msgspec.Struct, frozen=True):
    """The bytes of a value, the elements of a set or keys of a bulk call, and the fields of a record."""

    value_bytes: int
    elements: int
    fields: int


class Start(NamedTuple):
    """What puts a key into its state before a call: in the store, in Redis and in a Django cache."""

    store: str = ""
    redis: str = ""
    django: str = ""


SMALL = Size(value_bytes=16, elements=5, fields=3)
SIZED = {"v", "w", "many", "record", "edited", "pairs", "instance", "scores", "ks", "kv"}
PER_CALL = "k, k2, ks, kv"
SCRIPTS = {  # for what Redis has no command
    "swap": "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('SET', KEYS[1], ARGV[2]) end",
    "greater": "if redis.call('GET', KEYS[1]) < ARGV[1] then return redis.call('SET', KEYS[1], ARGV[1]) end",
    "smaller": "if redis.call('GET', KEYS[1]) > ARGV[1] then return redis.call('SET', KEYS[1], ARGV[1]) end",
    "spend": "if tonumber(redis.call('GET', KEYS[1])) > 0 then return redis.call('DECR', KEYS[1]) end",
    "book": "if redis.call('HSETNX', KEYS[2], ARGV[1], 1) == 1 then return redis.call('INCRBY', KEYS[1], ARGV[2]) end",
    "read": "return redis.call('GET', KEYS[1])",
}
STARTS = {
    "nothing": Start(),
    "lwwregister": Start("s.lwwregister(k).set(v)", "SET k v", "c.set(k, v, None)"),
    "expiring": Start("s.lwwregister(k).set(v, ttl=3600)", "SET k v EX 3600", "c.set(k, v, 3600)"),
    "registers": Start("s.set_many(ks, [e] * n)", "MSET *kv", "c.set_many(dict.fromkeys(ks, e), None)"),
    "mvregister": Start("s.mvregister(k).set(v)", "SET k v"),
    "fwwregister": Start("s.fwwregister(k).set(v)", "SET k v"),
    "maxregister": Start("s.maxregister(k).set(e)", "SET k e"),
    "minregister": Start("s.minregister(k).set(e)", "SET k e"),
    "rankedregister": Start("s.rankedregister(k).set(v, rank=1)", "MSET k v k+'#' 1"),
    "flag": Start("s.flag(k).enable()", "SET k 1"),
    "gcounter": Start("s.gcounter(k).increment(7)", "SET k 7"),
    "pncounter": Start("s.pncounter(k).increment(7)", "SET k 7", "c.set(k, 7, None)"),
    "counters": Start("s.increment_many(ks, 7)", "MSET *each_with(ks,7)"),
    "decimalcounter": Start("s.decimalcounter(k).add(7)", "SET k 7"),
    "boundedcounter": Start("s.boundedcounter(k).increment(7)", "SET k 7"),
    "reserved": Start("b = s.boundedcounter(k); b.increment(7); b.reserve(ttl=3600, id=e)", "SET k 6; HSET k+'#' e 1"),
    "ledger": Start(
        "with s.batch(): [s.ledger(k).post(each, 1, at=1e9) for each in many]", "SET k n; HSET k+'#' *each_with(many,1)"
    ),
    "counted ledger": Start(
        "with s.batch(): [s.ledger(k).post(each, 1, at=1e9) for each in many]; s.ledger(k).count(n)",
        "SET k n; HSET k+'#' *each_with(many,1)",
    ),
    "gset": Start("s.gset(k).update(many)", "SADD k *many"),
    "orset": Start("s.orset(k).update(many)", "SADD k *many"),
    "sets": Start(redis="SADD k *many; SADD k2 e 0"),
    "sortedset": Start("with s.batch(): [s.sortedset(k).add(each, 1) for each in many]", "ZADD k *scores"),
    "sortedsets": Start(redis="ZADD k *scores; ZADD k2 1 e 1 0"),
    "map": Start("s.map(k).update(record)", "HSET k *pairs"),
}


def values(size: Size) -> dict[str, Any]:
    """Return the names that all calls of one size share.

    `v` is a value and `w` another. `many` are `n` elements, of which `e` is the first. `record` has the field `f`,
    which `edited` changes. `Record` is their dataclass. `pairs` and `scores` are arguments of HSET and ZADD.
    """
    many = [f"element:{number:06}" for number in range(size.elements)]
    record = {f"field{number}": f"value {number:010}" for number in range(size.fields)}
    edited = record | {"field0": "edited"}
    kind = make_dataclass("Record", [(name, str) for name in record])
    return {
        "v": "v" * size.value_bytes, "w": "w" * size.value_bytes, "many": many, "n": len(many), "e": many[0],
        "record": record, "edited": edited, "f": "field0", "Record": kind, "instance": kind(**edited),
        "pairs": [*chain(*record.items())], "edited_pairs": [*chain(*edited.items())], "cent": Decimal("0.25"),
        "scores": each_with(many, 1)[::-1], "each_with": each_with, "scripts": SCRIPTS,
        **{name: sha1(text.encode(), usedforsecurity=False).hexdigest() for name, text in SCRIPTS.items()},
    }  # fmt: skip


def keys_of_call(key: str, shared: dict[str, Any]) -> tuple[Any, ...]:
    """Return PER_CALL: a call's own key, a second one, `n` keys below it, and the arguments of MSET for those."""
    below = [f"{key}/{number:06}" for number in range(shared["n"])]
    return key, below[0], below, each_with(below, shared["e"])


def each_with(names: list[str], value: object) -> list[object]:
    """Return the names with the value after each."""
    return [each for name in names for each in (name, value)]
