"""The table of verbs. `inputs` explains the names in it, and `statements.commands` the form of Redis's commands.

`s` is the store and `c` a Django cache. `get`, `post` and `http` are the methods of `interfaces.HttpCalls`.
"""

from __future__ import annotations

from typing import NamedTuple


class Row(NamedTuple):
    """One piece of work, in the words of each interface that has it. Its result and effect must equal the peer's."""

    name: str  # the verb, and after a comma what sets this row apart
    start: str  # one of `inputs.STARTS`
    call: str
    peer: str  # the same work in Redis
    http: str = ""
    aio: str = ""  # only if `statements.awaiting` cannot derive it
    holds: str = ""  # a condition on `result`, where the peer's result has another form


def of(kinds: str, verb: str, peer: str, http: str = "", start: str = "", aio: str = "", holds: str = "") -> list[Row]:
    """Return a row for the same verb of each of these types. `verb` has `@` for the handle, or else follows it."""
    text = verb if "@" in verb else f"@.{verb}"
    name = next((name for sign, name in OPERATORS.items() if sign in text), text.split("@.")[-1].partition("(")[0])
    name += ", with ttl" * ("ttl=" in verb) + ", new key" * (start == "nothing")
    return [
        Row(
            f"{kind}.{name}", start or kind, text.replace("@", f"s.{kind}(k)"), peer, http.replace("@", kind),
            aio.replace("@", f"s.{kind}(k)"), holds,
        )
        for kind in kinds.split()
    ]  # fmt: skip


OPERATORS = {
    "len(@": "__len__", "[*@": "__iter__", " in @": "__contains__", "del @": "__delitem__", "@[f] =": "__setitem__",
    "@[": "__getitem__",
}  # fmt: skip
COUNTERS = "gcounter pncounter decimalcounter boundedcounter"
REGISTERS = "lwwregister mvregister fwwregister maxregister minregister rankedregister"
SETS = "gset orset"
ELEMENTS = "http('GET', f'elements/{k}?type=@&limit=1000')['elements']"
WITH_TTL = "post(k, '@.set_with_ttl',"
POSITIVE = "result > 0"
QUERY = "'select _value from other where _key = ?', ['0']"
FOUND = "len(result) == 1 and v in str(result)"
TWO_WRITES = "[dict(op='lwwregister.set', key=key, value=w) for key in (k, k2)]"

STORE = [
    *of(f"{COUNTERS} {REGISTERS} flag ledger", "value", "GET k", "get(k)"),
    *of(f"{COUNTERS} {REGISTERS} {SETS} flag ledger sortedset map", "exists", "EXISTS k"),
    *of(f"{REGISTERS} orset map", "clear()", "DEL k", "post(k, '@.clear')"),
    # Counters
    *of("gcounter boundedcounter", "increment(2)", "INCRBY k 2", "post(k, '@.increment', 2)"),
    *of("gcounter pncounter", "add(2)", "INCRBY k 2", "post(k, '@.add_and_get', 2)"),
    *of("pncounter", "increment(2)", "INCRBY k 2", "post(k, '@.add', 2)"),
    *of("pncounter", "decrement(2)", "DECRBY k 2"),
    *of("pncounter", "reset()", "DEL k", "post(k, '@.reset')"),
    *of("decimalcounter", "add(cent)", "INCRBYFLOAT k 0.25", "post(k, '@.add', 0.25)"),
    *of("boundedcounter", "decrement()", "EVALSHA spend 1 k", "post(k, '@.decrement', 1)"),
    *of("boundedcounter", "reserve(id=e)", "EVALSHA book 2 k k+'#' e -1", "post(k, '@.reserve', [e, 1, 60])"),
    *of("boundedcounter", "commit(e)", "HDEL k+'#' e", "post(k, '@.commit', e)", "reserved", holds="not result"),
    *of("boundedcounter", "release(e)", "HDEL k+'#' e; INCR k", "post(k, '@.release', e)", "reserved"),
    *of("boundedcounter", "reserved", "HVALS k+'#'", "get(k, 'type=@&view=reserved')", "reserved"),
    *of("boundedcounter", "rights", "GET k", "get(k, 'type=@&view=rights')", holds="[*result.values()] == [7]"),
    *of("ledger", "post('id', 2)", "EVALSHA book 2 k k+'#' 'id' 2", "post(k, '@.post', ['id', 2, None])"),
    *of("ledger", "count(2)", "SET k 2", "post(k, '@.count', [2, None])"),
    *of("ledger", "fold(1.1e9)", "DEL k+'#'", "post(k, '@.fold', [1.1e9, None])", "counted ledger", holds="True"),
    *of("ledger", "counted_at", "GET k2", "get(k, 'type=@&view=counted_at')"),
    *of("ledger", "entries", "HGETALL k+'#'", holds="len(result) == n"),
    # Registers and flags
    *of("lwwregister mvregister", "set(w)", "SET k w", "post(k, '@.set', w)"),
    *of("lwwregister", "set(w)", "SET k w", "http('PUT', f'keys/{k}', w)", "nothing"),
    *of("lwwregister mvregister", "set(w, ttl=3600)", "SET k w EX 3600", "post(k, '@.set', w, ttl=3600)"),
    *of("lwwregister", "compare_and_set(v, w)", "EVALSHA swap 1 k v w", "post(k, '@.compare_and_set', [v, w])"),
    *of("mvregister", "resolve(w)", "SET k w", "post(k, '@.resolve', w)"),
    *of("mvregister", "values", "GET k"),
    *of("fwwregister", "set(w)", "SET k w NX", "post(k, '@.set', [w, None])", "nothing"),
    *of("maxregister", "set('z')", "EVALSHA greater 1 k 'z'", "post(k, '@.set', 'z')"),
    *of("minregister", "set('a')", "EVALSHA smaller 1 k 'a'", "post(k, '@.set', 'a')"),
    *of("rankedregister", "set(w, rank=2)", "EVALSHA greater 1 k w", "post(k, '@.set', [w, 2])"),
    *of("fwwregister", "set(w, ttl=3600)", "SET k w NX EX 3600", f"{WITH_TTL} [w, None, 3600])", "nothing"),
    *of("maxregister", "set('z', ttl=3600)", "EVALSHA greater 1 k 'z'; EXPIRE k 3600", f"{WITH_TTL} ['z', 3600])"),
    *of("minregister", "set('a', ttl=3600)", "EVALSHA smaller 1 k 'a'; EXPIRE k 3600", f"{WITH_TTL} ['a', 3600])"),
    *of("rankedregister", "set(w, rank=2, ttl=3600)", "EVALSHA greater 1 k w; EXPIRE k 3600",
        f"{WITH_TTL} [w, 2, 3600])"),
    *of("rankedregister", "rank", "GET k+'#'", "get(k, 'type=@&view=rank')"),
    *of("flag", "enable()", "SET k 1", "post(k, '@.enable')", "nothing"),
    *of("flag", "disable()", "DEL k", "post(k, '@.disable')"),
    # Sets
    *of(SETS, "add('new')", "SADD k 'new'", "post(k, '@.add', 'new')"),
    *of(SETS, "update(many)", "SADD k *many", "post(k, '@.update', many)", "nothing"),
    *of(SETS, "value", "SMEMBERS k", "get(k)"),
    *of(SETS, "[*@]", "SMEMBERS k", ELEMENTS, aio="[each async for each in @]"),
    *of(SETS, "len(@)", "SCARD k", aio="await @.count()"),
    *of(SETS, "e in @", "SISMEMBER k e", aio="await @.contains(e)"),
    *of("orset", "remove(e)", "SREM k e", "post(k, '@.remove', e)"),
    *of("orset", "discard(e)", "SREM k e", "post(k, '@.discard', e)"),
    *of("sortedset", "add('new', 2)", "ZADD k 2 'new'", "post(k, '@.add', ['new', 2])"),
    *of("sortedset", "increment(e, 2)", "ZINCRBY k 2 e", "post(k, '@.increment', [e, 2])"),
    *of("sortedset", "discard(e)", "ZREM k e", "post(k, '@.discard', e)"),
    *of("sortedset", "value", "ZRANGE k 0 -1 WITHSCORES", "get(k)"),
    # Maps
    *of("map", "update(record)", "HSET k *pairs", "http('PATCH', f'keys/{k}', record)", "nothing"),
    *of("map", "update(edited)", "HSET k *edited_pairs", "http('PATCH', f'keys/{k}', edited)"),
    *of("map", "replace(instance)", "HSET k *edited_pairs", "http('PUT', f'keys/{k}', edited)"),
    *of("map", "replace(instance, ttl=3600)", "HSET k *edited_pairs; EXPIRE k 3600", start="nothing"),
    *of(
        "map", "with @.edit(Record) as it: it.field0 = e", "HGETALL k then HSET k f e",
        aio="async with @.edit(Record) as it: it.field0 = e",
    ),
    *of("map", "to(Record)", "HGETALL k", holds="vars(result) == record"),
    *of("map", "value", "HGETALL k", "get(k)"),
    *of("map", "items()", "HGETALL k"),
    *of("map", "values()", "HVALS k"),
    *of("map", "keys()", "HKEYS k"),
    *of("map", "fields()", "HKEYS k", ELEMENTS),
    *of("map", "[*@]", "HKEYS k", aio="await @.fields()"),
    *of("map", "len(@)", "HLEN k", aio="len(await @.fields())"),
    *of("map", "f in @", "HEXISTS k f", aio="await @.contains(f)"),
    *of("map", "get(f)", "HGET k f", "get(k, f'field={f}')"),
    *of("map", "@[f]", "HGET k f", aio="await @[f]"),
    *of("map", "@[f] = w", "HSET k f w", "http('PUT', f'keys/{k}?field={f}', w)", aio="await @.set(f, w)"),
    *of("map", "del @[f]", "HDEL k f", "post(k, '@.delete_field', f)", aio="await @.remove(f)"),
    *of("map", "remove(f)", "HDEL k f", "post(k, '@.remove', f)"),
    *of("map", "pncounter('n').increment(2)", "HINCRBY k 'n' 2", "post(k, 'pncounter.add', 2, field='n')"),
    # Keys
    Row("get", "lwwregister", "s.get(k)", "GET k"),
    Row("__contains__", "lwwregister", "k in s", "EXISTS k", aio="await s.contains(k)"),
    Row("delete", "expiring", "s.delete(k)", "DEL k", "http('DELETE', f'keys/{k}')"),
    Row("delete, a map", "map", "s.delete(k)", "DEL k", "http('DELETE', f'keys/{k}')"),
    Row("expire", "lwwregister", "s.expire(k, 3600)", "EXPIRE k 3600", "post(k, 'expire', 3600)"),
    Row("ttl", "expiring", "s.ttl(k)", "TTL k", holds=POSITIVE),
    Row("sql", "nothing", f"s.sql({QUERY})", "GET 'other:0'", f"sql({QUERY})", holds=FOUND),
    Row(
        "batch", "nothing", "with s.batch(): s.lwwregister(k).set(w); s.lwwregister(k2).set(w)", "SET k w; SET k2 w",
        f"http('POST', 'batch', dict(operations={TWO_WRITES}))",
        "async with s.batch(): await s.lwwregister(k).set(w); await s.lwwregister(k2).set(w)",
    ),
    Row(
        "transaction", "lwwregister", "with s.transaction(k): s.get(k); s.lwwregister(k).set(w)",
        "WATCH k then GET k then SET k w;",
        aio="async with s.transaction(k): await s.get(k); await s.lwwregister(k).set(w)",
    ),
    # Many keys. Redis is given their names, since it would have to scan all keys for a prefix.
    Row("set_many", "nothing", "s.set_many(ks, [e] * n)", "MSET *kv"),
    Row("add_many", "nothing", "s.add_many([k] * n, many)", "SADD k *many"),
    Row("increment_many", "nothing", "s.increment_many(ks, 7)", "MSET *each_with(ks,7)"),
    Row("update_many", "nothing", "s.update_many({k: record, k2: record})", "HSET k *pairs; HSET k2 *pairs"),
    Row("get_many", "registers", "s.get_many(ks)", "MGET *ks"),
    Row("read_list", "registers", "s.read_list(ks, type='lwwregister')", "MGET *ks", aio="await s.get_many(ks)"),
    Row("read_many", "counters", "s.read_many(ks)", "MGET *ks", holds="result.tolist() == [7] * n"),
    Row("delete_prefix", "registers", "s.delete_prefix(k)", "DEL *ks"),
    Row(
        "keys", "registers", "[*s.keys(k)]", "EXISTS *ks", "http('GET', f'keys?prefix={k}&limit=1000')['keys']",
        "[each async for each in s.keys(k)]", "len(result) == n",
    ),
    Row(
        "items", "counters", "[*s.items(k)]", "MGET *ks", "http('GET', f'objects?prefix={k}&limit=1000')['objects']",
        "[each async for each in s.items(k)]", "len(result) == n",
    ),
    Row(
        "columns", "counters", "[*s.columns(k)]", "MGET *ks", aio="[each async for each in s.columns(k)]",
        holds="result[0].values.tolist() == [7] * n",
    ),
]  # fmt: skip

# The commands of the Redis protocol, by the state that they start in. A node and Redis get the same ones.
_COMMANDS = {
    "nothing": (
        "SETNX k w, MSET *kv, MSETNX *kv, SADD k *many, HSET k *pairs, HMSET k *pairs, ZADD k *scores, PING, ECHO v, "
        "PUBLISH k v, SPUBLISH k v, DBSIZE"
    ),
    "lwwregister": (
        "GET k, SET k w, SETEX k 3600 w, PSETEX k 3600000 w, GETSET k w, GETDEL k, GETEX k EX 3600, APPEND k w, "
        "GETRANGE k 2 9, SUBSTR k 2 9, SETRANGE k 2 e, STRLEN k, EXISTS k, TOUCH k, TYPE k, DEL k, RENAME k k2, "
        "RENAMENX k k2, EXPIRE k 3600, PEXPIRE k 3600000, EXPIREAT k 2**33, PEXPIREAT k 2**43, KEYS k, "
        "EVAL scripts['swap'] 1 k v w, EVALSHA swap 1 k v w, EVAL_RO scripts['read'] 1 k, EVALSHA_RO read 1 k, "
        "WATCH k then GET k then SET k w;"
    ),
    "expiring": "PERSIST k",
    "registers": "MGET *ks, UNLINK *ks",
    "pncounter": "INCR k, DECR k, INCRBY k 2, DECRBY k 2, INCRBYFLOAT k 0.25",
    "map": (
        "HGET k f, HMGET k *record, HGETALL k, HKEYS k, HVALS k, HLEN k, HEXISTS k f, HSTRLEN k f, HDEL k f, "
        "HSETNX k e w, HINCRBY k e 2, HINCRBYFLOAT k e 0.25, HRANDFIELD k len(record), HSCAN k 0 COUNT 10*n"
    ),
    "orset": (
        "SMEMBERS k, SCARD k, SISMEMBER k e, SMISMEMBER k *many, SREM k e, SMOVE k k2 e, SPOP k n, SRANDMEMBER k n, "
        "SSCAN k 0 COUNT 10*n"
    ),
    "sets": (
        "SDIFF k k2, SINTER k k2, SUNION k k2, SINTERCARD 2 k k2, SDIFFSTORE k2 k k2, SINTERSTORE k2 k k2, "
        "SUNIONSTORE k2 k k2"
    ),
    "sortedset": (
        "ZSCORE k e, ZMSCORE k *many, ZCARD k, ZCOUNT k 0 1, ZLEXCOUNT k '-' '+', ZRANK k many[1], ZREVRANK k e, "
        "ZRANGE k 0 9, ZREVRANGE k 0 9, ZRANGEBYSCORE k 0 1, ZREVRANGEBYSCORE k 1 0, ZRANGEBYLEX k '-' '+', "
        "ZREVRANGEBYLEX k '+' '-', ZRANGESTORE k2 k 0 9, ZRANDMEMBER k n, ZSCAN k 0 COUNT 10*n, ZINCRBY k 2 e, "
        "ZREM k e, ZREMRANGEBYRANK k 0 1, ZREMRANGEBYSCORE k 0 1, ZREMRANGEBYLEX k '-' '+', ZPOPMIN k, ZPOPMAX k, "
        "ZMPOP 1 k MIN, BZPOPMIN k 1, BZPOPMAX k 1, BZMPOP 1 1 k MIN"
    ),
    "sortedsets": (
        "ZDIFF 2 k k2, ZINTER 2 k k2, ZUNION 2 k k2, ZINTERCARD 2 k k2, ZDIFFSTORE k2 2 k k2, ZINTERSTORE k2 2 k k2, "
        "ZUNIONSTORE k2 2 k k2"
    ),
}
COMMANDS = [
    *(Row(text.split()[0], start, text, text) for start, texts in _COMMANDS.items() for text in texts.split(", ")),
    *(Row(name, "expiring", f"{name} k", f"{name} k", holds=POSITIVE)
      for name in ("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME")),
    Row("RANDOMKEY", "nothing", "RANDOMKEY", "RANDOMKEY", holds="result"),
    Row("SCAN", "nothing", "SCAN 0", "SCAN 0", holds="result[1]"),
]  # fmt: skip
READ_ALL_KEYS = {"DBSIZE", "KEYS", "RANDOMKEY"}  # these are called once in a round

# The peer is Django's Redis backend, with its nearest method where it lacks ours. `spare` is a second cache.
_METHODS = {
    "nothing": "add(k, w); get_or_set(k, w); set_many(dict.fromkeys(ks, e))",
    "lwwregister": "get(k); has_key(k); set(k, w); touch(k); delete(k); incr_version(k); decr_version(k)",
    "pncounter": "incr(k); decr(k)",
    "registers": "get_many(ks); delete_many(ks)",
}
DJANGO = [
    *(Row(call.split("(")[0], start, f"c.{call}", f"c.{call}") for start, calls in _METHODS.items()
      for call in calls.split("; ")),
    Row("ttl", "expiring", "c.ttl(k)", "c.has_key(k)", holds=POSITIVE),
    Row("delete_pattern", "registers", "c.delete_pattern(k + '*')", "c.delete_many(ks)", holds="result == n"),
    Row("clear", "nothing", *["spare.set_many(dict.fromkeys(ks, e)); spare.clear(); spare.get(k2)"] * 2),
]  # fmt: skip
