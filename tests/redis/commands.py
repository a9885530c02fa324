"""Draws random commands on a few keys, so that they meet each other's values and types. Some have faults."""

import random
from functools import cache

KEYS = [b"a", b"b", b"c", b"user:1", b"", b"\xff\0\r\n", "ü␛ff".encode(), b"~hub/config", b"k" * 300, b"k" * 301]
PLAIN_KEYS = [b"a", b"b", b"c", b"user:1", *(b"n%d" % number for number in range(12))]
FIELDS = [b"f", b"g", b"n", b"", b"\0", b"\xfe", b"l" * 300]
TEXTS = [b"x", b"", b"0", b"7", b"-3", b"007", b"1.5", b" 1", b"two\r\nlines", b"\x80\0", "é".encode(), b"-0"]
EXTREMES = [b"9223372036854775807", b"-9223372036854775808", b"9223372036854775808"]
NUMBERS = [0, 1, 2, -1, -2, 5, -40, 1000]
FLOATS = ["0", "1", "1", "2", "-3", "0.1", "0.2", "-1.5", "1e3", ".5", "1000.1", "1e-7", "inf", "-inf", "nan"]
SCORE_BOUNDS = ["-inf", "-inf", "+inf", "inf", "(inf", "(-inf", "0", "1", "(1", "(0.1", "2", "1e3"]
NAME_BOUNDS = ["-", "-", "+", "+", "[0", "(0", "[7", "(x", "[", "x"]
PATTERNS = [b"*", b"?", b"[a-b]", b"[^a]*", b"user:*", b"*\0*", b"k*k", b"\\a", b"[c-a", b"~*", b"*ff", b"[]", b"n1?"]
FUTURE = 4_000_000_000  # seconds since 1970
FORWARD = b"return redis.pcall(unpack(ARGV))"

# A capital letter by itself stands for an argument that `Commands` draws. "A|B" is either, and "[A,B]" may be left out.
TEMPLATES = """
GET K; GET K; SET K V; SET K V; SET K V [NX|XX] [GET] [EX,S|PX,M|EXAT,A|PXAT,B|KEEPTTL|EXAT,1] [NX|EX,S|PERSIST]
SETNX K V; SETEX K S V; PSETEX K M V; GETSET K V; GETDEL K; GETEX K [EX,S|PX,M|EXAT,A|PXAT,1|PERSIST] [PERSIST|GET]
MGET K K [K]; MSET K V [K,V]; MSETNX K V [K,V]; APPEND K V; STRLEN K; GETRANGE K N N; SUBSTR K N N; SETRANGE K N V
INCR K; INCR K; DECR K; INCRBY K N; DECRBY K N
HSET K F V [F,V]; HSET K F V; HMSET K F V; HSETNX K F V; HGET K F; HMGET K F F; HGETALL K; HKEYS K; HVALS K; HLEN K
HEXISTS K F; HSTRLEN K F; HDEL K F [F]; HINCRBY K F N; HINCRBY K F N; HRANDFIELD K 0|100 [WITHVALUES]
HSCAN K 0 [MATCH,P] [COUNT,1000|COUNT,0]
SADD K T [T] [T]; SADD K T; SREM K T [T]; SMEMBERS K; SISMEMBER K T; SMISMEMBER K T T; SCARD K; SMOVE K K T
SPOP K 0|100|-1; SRANDMEMBER K 0|100; SINTER K [K]; SUNION K [K]; SDIFF K [K]; SINTERSTORE K K [K]; SUNIONSTORE K K [K]
SDIFFSTORE K K [K]; SINTERCARD 0|1|2|2 K K [LIMIT,N]; SSCAN K 0 [MATCH,P]
INCRBYFLOAT K D; HINCRBYFLOAT K F D; ZADD K D T [D,T] [D,T]; ZADD K D T D T D T; ZINCRBY K D T; ZREM K T [T]
ZADD K [NX|XX] [GT|LT|XX] [CH] [INCR] D T [D,T]; ZSCORE K T; ZMSCORE K T T; ZCARD K; ZRANK K T; ZREVRANK K T
ZCOUNT K R R; ZRANGE K N N [REV] [WITHSCORES|LIMIT,N,N]; ZRANGE K R R BYSCORE [REV] [LIMIT,N,N] [WITHSCORES]
ZREVRANGE K N N [WITHSCORES]; ZRANGEBYSCORE K R R [WITHSCORES] [LIMIT,N,N]; ZREVRANGEBYSCORE K R R [LIMIT,N,N]
ZRANGESTORE K K N N [BYSCORE] [REV]; ZREMRANGEBYRANK K N N; ZREMRANGEBYSCORE K R R; ZPOPMIN K [N]; ZPOPMAX K [N]
ZMPOP 0|1|2|2 K K MIN|MAX [COUNT,N]; ZRANDMEMBER K 0|100 [WITHSCORES]; ZSCAN K 0 [MATCH,P]; ZDIFF 2 K K [WITHSCORES]
ZUNION 0|2|2|3 K K [WEIGHTS,2,0.1] [AGGREGATE,MIN] [WITHSCORES]; ZINTER 2 K K [AGGREGATE,MAX] [WITHSCORES]
ZUNIONSTORE K 2 K K; ZINTERSTORE K 2 K K [WEIGHTS,3,1]; ZDIFFSTORE K 1|2 K K; ZINTERCARD 2 K K [LIMIT,N]
EXPIRE K S [NX|XX|GT|LT] [XX|GT]; PEXPIRE K M [GT|LT]; EXPIREAT K A|1 [NX|XX]; PEXPIREAT K B|-1; EXPIRE K 0|-1
PERSIST K; TTL K; PTTL K; EXPIRETIME K; PEXPIRETIME K
DEL K [K]; UNLINK K; EXISTS K [K]; TOUCH K; TYPE K; RENAME K K; RENAMENX K K; KEYS P
PING [T]; ECHO T; NOSUCH [T]; CLIENT GETNAME; CLIENT SETNAME x|y
"""
# Redis defines these only for a set whose scores are all the same.
BY_NAME = """
ZADD K 0 T 0 T 0 T; ZLEXCOUNT K L L; ZRANGEBYLEX K L L [LIMIT,N,N]; ZREVRANGEBYLEX K L L; ZREMRANGEBYLEX K L L
ZRANGE K L L BYLEX [REV] [LIMIT,N,N|WITHSCORES]
"""
BLOCKING = "BZPOPMIN K [K] 0|0.5|-1; BZPOPMAX K [K] 0; BZMPOP 0 1|2|2 K K MIN|MAX [COUNT,N]; ZADD K D T D T D T"
RARE = "FLUSHDB [SYNC|NOW]; UNWATCH; EXEC; DISCARD"
OUTSIDE_MULTI = "SELECT 0|0|1|16|x; HELLO 2|3|4; FLUSHALL"
ALIKE = "GET K; SET K V; INCR K; DECR K; INCRBY K N; HSET K F V; SADD K T; ZADD K D T"  # these have shortcuts


@cache
def parsed(templates):
    return [each.split() for each in templates.replace("\n", ";").split(";") if each.strip()]


class Commands:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.keys, self.fields = self.random.sample(KEYS, 4), FIELDS
        # No two deadlines are close, or which is the later would depend on when each server got its command.
        self._seconds = iter(self.random.sample(range(1000, 10**9, 1000), 5000))

    def pipeline(self):
        chance = self.random.random()
        if chance < 0.15:
            watching = self._watching() if chance < 0.06 else []
            end = b"EXEC" if chance < 0.14 else b"DISCARD"
            return [*watching, [b"MULTI"], *self._some(self.random.randrange(6)), [end]]
        if chance < 0.2:
            return [self._from(self.random.choice(parsed(OUTSIDE_MULTI)))]
        if chance > 0.9:
            drawn = [self._from(template) for template in self.random.sample(parsed(TEMPLATES), 5)]
            return [[b"EVAL", FORWARD, b"0", *command] for command in drawn if command[0] != b"NOSUCH"]
        return self._alike() if chance < 0.3 else self._some(self.random.randrange(1, 12))

    def on_keys(self):
        """A short pipeline, sometimes a transaction, of which half the commands are for hashes."""
        templates = parsed(TEMPLATES)
        for_hashes = [template for template in templates if template[0].startswith("H")]
        chosen = (self.random.choice(self.random.choice([templates, for_hashes])) for _ in range(4))
        commands = [self._from(template) for template in chosen if template[0] != "CLIENT"]
        return [[b"MULTI"], *commands, [b"EXEC"]] if self.random.random() < 0.2 else commands

    def among(self, templates):
        """Return a short pipeline of commands from these parsed templates."""
        return [self._spoiled(self._from(template)) for template in self.random.choices(templates, k=8)]

    def _watching(self):
        """Adding a member that is there is a change only for a node, as the reference says."""
        adding = b"SADD", b"SMOVE", b"ZADD", b"ZINCRBY"
        between = [command for command in self._some(3) if command[0].upper() not in adding]
        return [self._from(["WATCH", "K", "[K]"]), *between]

    def _some(self, count):
        chosen = (self.random.choice(parsed(RARE if self.random.random() < 0.03 else TEMPLATES)) for _ in range(count))
        return [self._spoiled(self._from(template)) for template in chosen]

    def _alike(self):
        """A long pipeline of one command, mostly on keys that suit it."""
        template, usual = self.random.choice(parsed(ALIKE)), (self.keys, self.fields)
        if self.random.random() < 0.8:
            self.keys, self.fields = self.random.sample(PLAIN_KEYS, 3), FIELDS[:4]
        commands = [self._from(template) for _ in range(self.random.randrange(16, 30))]
        start = [[b"DEL", *self.keys]] if self.random.random() < 0.5 else []
        self.keys, self.fields = usual
        return [*start, [b"PING"], *commands]

    def _from(self, template):
        command = []
        for word in template:
            if not word.startswith("[") or self.random.random() < 0.4:
                command += map(self._argument, self.random.choice(word.strip("[]").split("|")).split(","))
        return command

    def _argument(self, word):
        pools = {"K": self.keys, "F": self.fields, "T": TEXTS, "V": TEXTS + EXTREMES, "N": NUMBERS, "P": PATTERNS}
        pools |= {"D": FLOATS, "R": SCORE_BOUNDS, "L": NAME_BOUNDS}
        if word in pools:
            value = self.random.choice(pools[word])
        elif word in ("S", "M", "A", "B"):  # seconds or milliseconds, from now or since 1970
            value = (next(self._seconds) + FUTURE * (word in "AB")) * (1000 if word in "MB" else 1)
        else:
            value = word
        return value if isinstance(value, bytes) else str(value).encode()

    def _spoiled(self, command):
        """Sometimes change the case of the name, or leave out, add or replace an argument."""
        chance = self.random.random()
        if chance < 0.1:
            return [self.random.choice([bytes.lower, bytes.title])(command[0]), *command[1:]]
        if chance > 0.18 or command[0] in (b"SPOP", b"SRANDMEMBER", b"HRANDFIELD", b"ZRANDMEMBER", b"CLIENT"):
            return command
        if chance < 0.13 and len(command) > 1:
            return command[:-1]
        return [*command, b"x"] if chance < 0.15 or len(command) == 1 else [*command[:-1], b"x"]
