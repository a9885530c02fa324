"""Lua scripts give the replies that they give in Redis, and stay within their sandbox."""

import itertools
import random
from importlib.resources import files
from unittest.mock import Mock

import pytest
from lupa.lua51 import LuaRuntime

import crdtsync
from crdtsync.redis import session
from crdtsync.redis.executor import Executor
from crdtsync.redis.scripts import allowance, cache, interpreter
from tests.cli.running import call
from tests.lengths import cases
from tests.redis.test_like_redis import Comparison
from tests.redis.wire import NULL, OK, refused

LIKE_REDIS = r"""
return {KEYS, ARGV, 3.9, -3.9, 2^53, 'a\0b', true, false, {}, {ok='fine'}, {err='NO way'}, nil, 1}
return
return {{double=1.5}, {map={a=1}}, {set={a=true}}}
return {redis.status_reply('a'), redis.error_reply('b'), redis.error_reply('-MY own'), redis.sha1hex('')}
redis.replicate_commands() redis.log(redis.LOG_DEBUG, 'x') return #redis.call('TIME')
redis.set_repl(redis.REPL_ALL) return table.foreach({a=1}, function(name) return name end)
redis.call('MSET', 'a', 1.7e15, 'b', 0.1) return redis.call('MGET', 'a', 'b', 'absent')
redis.call('MSET', 'a', 7, 'b', 2^31, 'c', -1, 'd', 0) return {255, 256, -2, -3, redis.call('MGET', 'a', 'b', 'c', 'd')}
return {redis.pcall('GET', nil), redis.pcall('SET', 'a', nil), redis.pcall('SET', 'a', true), redis.pcall({}, 'a')}
return {type(redis.call('GET', 'absent')), redis.call('SET', 'a', 1).ok, redis.pcall('HGET', 'a', 'f').err}
redis.call('INCR', 'kept') redis.call('HGET', 'a', 'f') redis.call('INCR', 'kept')
return {redis.call('GET', 'kept'), pcall(redis.call, 'HGET', 'a', 'f')}
return redis.call('SCAN', 0, 'MATCH', 'kep*', 'COUNT', 100)
redis.setresp(3) redis.call('HSET', 'h', 'f', 1) return {redis.call('HGETALL', 'h'), true, false}
return {redis.pcall(), redis.pcall('GET'), redis.pcall('GET', {}), redis.pcall('MULTI'), redis.pcall('EVAL', '', 0)}
return {redis.call('SELECT', 0), collectgarbage(), collectgarbage('count') > 0, cjson.new().encode({1}), gcinfo() > 0}
return {redis.acl_check_cmd('SET', 'a', 1), (pcall(redis.acl_check_cmd, 'NONE')), redis.call('GET', 'a')}
return {redis.acl_check_cmd('lpush', 'l', 1), redis.acl_check_cmd('GET'), (pcall(redis.acl_check_cmd))}
return {(pcall(collectgarbage, 'none')), (pcall(collectgarbage, {})), collectgarbage('setpause', 200)}
return {collectgarbage('setstepmul', 200), collectgarbage('stop'), collectgarbage('restart'), collectgarbage(nil)}
return {redis.REPL_NONE, redis.REPL_REPLICA, redis.breakpoint(), table.foreachi({7}, function(_, n) return n end)}
error('mine')
error({err='MY error'})
return absent
new = 1
redis.call = nil
return (
return {xpcall(function() error('a', 0) end, function(text) return text .. 'b' end)}
local t = {3, 1} table.insert(t, 2) table.insert(t, 1, 9) table.sort(t) return {table.remove(t), unpack(t)}
return {('a:b'):match('(.-):(.*)'), string.rep('ab ', 5000):gsub('(%a+)%s*', '%1')}
return cjson.encode({1, 1.5, 'a/"\n\1é', {}, {a={true, false, cjson.null}}, {[3]=1}})
return cjson.encode(cjson.decode(' [ {"a" : [1e2, null, false]}, [], "\\u00e9\\u20ac\\ud83d\\ude00\\n" ] '))
return {(pcall(cjson.decode, '[1,]')), (pcall(cjson.decode, '"a')), (pcall(cjson.decode, '1 2'))}
return {struct.unpack('dLc0', struct.pack('dLc0', 17, 3, 'abc')), struct.size('!4 b d c3 h'), bit.bor(1, 2, '4')}
local s = struct.pack('>!4 b x s i c2 Bc0', -1, 'ab', 7, 'xyz', 1, 'q') return {s, struct.unpack('>!4bxsic2Bc0', s)}
return {(pcall(struct.unpack, 'i', 'abc')), (pcall(struct.pack, 'y', 1)), (pcall(struct.pack, 'i')), (pcall(bit.bor))}
return cmsgpack.pack({}, {1, {a=true}}, {[2]=false}, nil, ('a'):rep(32), ('a'):rep(300), {('a'):rep(20):byte(1, 20)})
return cjson.encode({cmsgpack.unpack(cmsgpack.pack({1, {a=true}}, nil, ('a'):rep(300), {('a'):rep(20):byte(1, 20)}))})
local t = {} t[1] = t return {cmsgpack.pack(t), (pcall(cmsgpack.unpack, '\146\1')), (pcall(cmsgpack.unpack, '\193'))}
"""
ON_NUMBERS = """
local number, other, found = tonumber(ARGV[1]), tonumber(ARGV[2]), {}
local function note(data, value) table.insert(found, {data, string.format('%.17g', value)}) end
local is_small = math.abs(number) < 2^50
for format in (is_small and 'f >f d >d b B >h H i3 >i I l' or 'f d'):gmatch('%S+') do
    note(struct.pack(format, number), struct.unpack(format, struct.pack(format, number)))
end
note(cmsgpack.pack(number), cmsgpack.unpack(cmsgpack.pack(number)))
for name in (is_small and 'tobit bnot band bor bxor lshift rshift arshift rol ror bswap tohex' or ''):gmatch('%S+') do
    table.insert(found, bit[name](number, other))
end
return found
"""


@pytest.mark.slow
def test_the_libraries_treat_numbers_as_in_redis(wire, redis):
    chance = random.Random(0)
    numbers = [0, 0.1, 1.5, 2.5, 1e-40, 5e-324, 1e39, 1e308, float("inf"), 2**25 - 1]
    numbers += [2**bits + step for bits in (5, 7, 8, 15, 16, 24, 31, 32, 53, 63) for step in (-1, 0, 1)]
    numbers += [chance.random() * 2 ** chance.randrange(-60, 60) for _ in range(30)]
    for number in (*numbers, *(-each for each in numbers)):
        Comparison(wire, redis).check(["EVAL", ON_NUMBERS, 0, number, chance.randrange(-40, 40)])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [2, 3])
def test_scripts_answer_as_in_redis(wire, redis, protocol):
    comparison, count = Comparison(wire, redis), b"return redis.call('INCR', KEYS[1])"
    comparison.check(f"HELLO {protocol}", "SCRIPT FLUSH")
    for script in LIKE_REDIS.splitlines():
        comparison.check(*[["EVAL", script, 1, "key", "one", b"\xff\r\n"]] * 2)  # a known script takes a shortcut
    digest = cache.digest_of(count).decode()
    comparison.check(
        f"EVALSHA {digest} 1 n", ["SCRIPT", "LOAD", count], f"EVALSHA {digest.upper()} 1 n", f"EVALSHA_RO {digest} 1 n",
        f"SCRIPT EXISTS {digest} x", "MULTI", f"EVALSHA {digest} 1 n", "GET n", "EXEC", ["EVAL_RO", count, 1, "n"],
        ["EVAL", b"#!lua flags=no-writes\n" + count, 1, "n"], ["EVAL", b"#!lua\n" + count, 1, "n"],
        "EVAL return 1", "EVAL return -1", "EVAL return x", "SCRIPT LOAD", "SCRIPT FLUSH x", "SCRIPT FLUSH",
        f"EVALSHA {digest} 1 n", ["EVAL", "return #ARGV", 0, *range(9000)],
    )  # fmt: skip


@pytest.mark.parametrize(
    "script",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function loop() while true do end end xpcall(loop, loop)",
        "local function deeper() while true do pcall(deeper) end end deeper()",
        "while true do redis.pcall('GET', 'a') end",
        "for i = 1, 1e9 do redis.call('SET', i % 5, i) redis.call('GET', i % 7) end",
        "while true do collectgarbage() end",
        "string.find(string.rep('a', 300), '.-.-.-.-.-.-b')",
        "local a = ('a'):rep(40):gsub(('a?'):rep(40) .. ('a'):rep(40), '')",
        "string.find(string.rep('a', 4e5), string.rep('a', 2e5) .. 'b', 1, true)",
        "while true do string.rep('', 2^31 - 1) end",
        "local t = {} for i = 1, 100 do t = {t, t} end return t",
    ],
)
def test_a_script_that_does_not_end_is_stopped_and_undone(wire, monkeypatch, script):
    monkeypatch.setattr(allowance, "SCRIPT_STALL_SECONDS", 0.02)
    before, reply, after = wire.pipeline("INCR n", ["EVAL", f"redis.call('INCR', 'n') {script}", 0], "INCR n")
    assert refused(reply, "limit of 0.02 s without progress") and (before, after) == (1, 2)
    assert wire("EVAL", "return 1", 0) == 1


@pytest.mark.parametrize(
    "script",
    [
        "local t = {} while true do t[#t + 1] = {} end",
        "local s = 'a' while true do s = s .. s end",
        "while true do pcall(string.rep, 'abcdefgh', 1e9) end",
        "local t = {} for i = 1, 1e9 do t[i] = redis.call('GETRANGE', 'large', i, -1) end",
    ],
)
def test_a_script_that_grows_is_stopped(wire, monkeypatch, script):
    monkeypatch.setattr(interpreter, "SCRIPT_MEMORY_MAX", 2_000_000)
    wire("SET", "large", "x" * 500_000)
    assert refused(wire("EVAL", script, 0), "2,000,000 bytes of memory")
    assert wire("EVAL", "for i = 1, 20 do redis.call('GETRANGE', 'large', i, -1) end return 1", 0) == 1


@pytest.mark.parametrize(
    ("ending", "error", "stops"),
    [
        ("while true do end", "without progress", {"time": 1}),
        ("while true do redis.call('INCR', 'n') end", "without progress", {"time": 1}),
        ("local s = 'a' while true do s = s .. s end", "bytes of memory", {"memory": 1}),
        ("pcall(redis.call, 'EXPIRE', 'item:1', 1)", "hub", {}),
        ("local s = ('x'):rep(3e5) s = s:rep(2) redis.call('SET', s, s)", "a command may have", {}),
    ],
)
def test_a_known_script_fails_as_a_new_one_does(node, wire, monkeypatch, ending, error, stops):
    monkeypatch.setattr(allowance, "SCRIPT_STALL_SECONDS", 0.02)
    monkeypatch.setattr(interpreter, "SCRIPT_MEMORY_MAX", 4_000_000)
    monkeypatch.setattr(interpreter, "REQUEST_BYTES_MAX", 1_000_000)
    node.lwwregister("~hub/links/item").set({})
    node.map("item:1").update({"name": "lamp"})
    digest = wire("SCRIPT", "LOAD", f"local n = redis.call('INCR', 'n') if ARGV[1] then {ending} end return n")
    before, reply, after = wire.pipeline(["EVALSHA", digest, 0], ["EVALSHA", digest, 0, 1], ["EVALSHA", digest, 0])
    is_undone = error != "a command may have"  # which the script could have caught
    assert refused(reply, error) and (before, after) == (1, 2 if is_undone else 3)
    assert node.status()["service"][0]["stopped_scripts"] == stops


def test_a_slow_script_lets_other_clients_go_before_the_next_one(server, wire):
    """Both sessions are served in one round, which real sockets cannot ensure."""
    wire("SET other 1")
    digest = wire("SCRIPT", "LOAD", "for _ = 1, ARGV[1] do end return redis.call('INCR', 'n')")
    slow, other = (session.Session(server._shared, "", Mock()) for _ in range(2))
    slow.requests += ([b"EVALSHA", digest, b"0", steps] for steps in (b"1e7", b"1"))
    other.requests += [b"GET", b"n"], [b"STRLEN", b"n"]
    Executor(server._shared).serve([slow, other])
    assert slow.replies == [b":1\r\n"] and other.replies == [b"$1\r\n1\r\n", b":1\r\n"]


@pytest.mark.parametrize("made", ["part:rep(20)", "table.concat({part:byte(1, 20)}, part)"])
def test_the_time_limit_applies_as_soon_as_a_script_has_a_long_string(wire, monkeypatch, made):
    """These few instructions would otherwise end before the first look at the clock."""
    monkeypatch.setattr(allowance, "SCRIPT_STALL_SECONDS", 0)
    script = f"local part = ARGV[1] local s = {made} for _ = 1, 10 do local _ = s < s end"
    assert refused(wire("EVAL", script, 0, "x" * 10**6), "limit of 0 s")


@pytest.mark.parametrize("step", ["'DEL', i", "'HGET', 'h', i", "'HSET', 'h', i, 1", "'ZPOPMIN', 'z'"])
def test_a_script_that_makes_progress_goes_on_until_the_longer_limit(node, wire, monkeypatch, step):
    ticks = itertools.count()  # each look at the clock takes 10 ms
    monkeypatch.setattr(
        allowance, "time", Mock(monotonic=lambda: next(ticks) / 100, thread_time=lambda: next(ticks) / 100)
    )
    wire("ZADD", "z", *range(800))
    script = f"for i = 1, ARGV[1] do redis.call({step}) for _ = 1, 200 do end end return 1"
    assert wire("EVAL", script, 0, 100) == 1 and next(ticks) > 100 * allowance.SCRIPT_STALL_SECONDS
    monkeypatch.setattr(allowance, "SCRIPT_SECONDS", 3)
    assert refused(wire("EVAL", script, 0, 100), "limit of 3 s.")
    assert node.status()["service"][0]["stopped_scripts"] == {"time": 1}


def test_the_status_counts_each_stopped_script_once(stack, wire_to, monkeypatch):
    monkeypatch.setattr(allowance, "SCRIPT_STALL_SECONDS", 0.02)
    monkeypatch.setattr(interpreter, "SCRIPT_MEMORY_MAX", 2_000_000)
    wire = wire_to(node := stack.enter_context(crdtsync.open(None)))
    wide = ["EVAL", "for i = 1, 5 do redis.call('SETRANGE', i, 1e6, 'x') end", 0]
    many = ["EVAL", "for i = 1, 1e9 do redis.call('SADD', 's', i .. ARGV[1]) end", 0, "x" * 50_000]
    wire.pipeline(["EVAL", "while true do end", 0], ["EVAL", "local s = 'a' while true do s = s .. s end", 0])
    wire.pipeline(wide, many, "MULTI", wide, "EXEC", ["EVAL", "error('its own')", 0])
    assert node.status()["service"][0]["stopped_scripts"] == {"time": 1, "memory": 1, "size": 3}
    address = stack.enter_context(crdtsync.serve(node, admin="127.0.0.1:0")).admin_address
    assert "stopped scripts at their limit of size (3)" in call("status", "--node", address).out


@pytest.mark.long
def test_a_script_that_only_deletes_may_exceed_a_batch(crdtsync_cluster, wire_to):
    cluster = crdtsync_cluster(2)
    wire, other = map(wire_to, cluster)
    pages = [f"{number:0200}" for number in range(7000)]
    for start in range(0, len(pages), 1000):
        part = pages[start : start + 1000]
        wire.pipeline(["SADD", "tag", *part], *(["SETEX", page, 1000, "old"] for page in part))
    wire.pipeline("SET kept 1", "INCR count", "SADD tag count unseen")
    cluster.wait_converged(60)
    cluster.partition(0)
    other("SET unseen old")
    forget = (
        "for _, page in ipairs(redis.call('SMEMBERS', 'tag')) do redis.call('DEL', page) end redis.call('DEL', 'tag')"
    )
    assert wire.pipeline("INCR kept", ["EVAL", forget + " return 7", 0], "KEYS *") == [2, 7, [b"kept"]]
    cluster.heal()
    cluster.wait_converged(60)
    assert other("KEYS *") == [b"kept"] and not cluster[0].status()["service"][0]["stopped_scripts"]


def test_a_large_script_that_also_writes_is_not_divided(wire):
    members = [f"{number:01000}" for number in range(5000)]
    wire.pipeline(["SADD", "tag", *members[:2500]], ["SADD", "tag", *members[2500:]])
    assert refused(wire("EVAL", "redis.call('DEL', 'tag') redis.call('SET', 'a', 1)", 0), "Nothing was changed")
    assert wire.pipeline("SCARD tag", "GET a") == [5000, NULL]
    digest = wire("SCRIPT", "LOAD", "return redis.call('DEL', 'tag')")
    assert wire.pipeline(["EVALSHA", digest, 0], "DBSIZE") == [1, 0]


def test_a_script_cannot_select_another_database(wire):
    assert refused(wire("EVAL", "redis.call('SELECT', 1) redis.call('SET', 'a', 1)", 0), "before the script")
    assert wire("DBSIZE") == 0


def test_a_cursor_survives_as_a_number_of_lua(wire):
    wire("MSET", *range(60))
    script = """local cursor, count = 0, 0
        repeat
            local page = redis.call('SCAN', tostring(cursor), 'COUNT', 2)
            cursor, count = tonumber(page[1]), count + #page[2]
        until cursor == 0
        return count"""
    assert wire("EVAL", script, 0) == 30


def test_a_script_reaches_only_its_own_globals_and_leaves_nothing(wire):
    absent = "os io package require debug dofile loadfile load loadstring python coroutine getfenv setfenv newproxy"
    for script, error in [
        *((f"return {name}", "nonexistent global") for name in absent.split()),
        ("\x1bLua", "bytecode"),
        ("return ('').dump(type)", "nil value"),
        ("getmetatable('').__index = {}", "boolean value"),
        ("setmetatable(_G, {})", "protected metatable"),
        ("rawset(redis, 'call', 1)", "readonly"),
        ("table.insert(math, 1)", "readonly"),
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("unpack({}, 0, 2^31 - 1)", "out of bounds"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local t = {} t[1] = t return t", "stack limit"),
        ("error(setmetatable({}, {__tostring = function() while true do end end}))", "unknown error"),
        ("for i = 1, 1e9 do redis.call('SETRANGE', i, 1e6, 'x') end", "A script writes over"),
        ("local s, t = ('x'):rep(1e5), {} for i = 1, 999 do t[i] = s end redis.call(unpack(t))", "a command may"),
        (" " * 300_000, "a script may have"),
    ]:
        assert refused(wire("EVAL", script, 0), error), script
    assert wire("DBSIZE") == 0


def test_a_script_cannot_catch_the_protection_of_a_hubs_records(node, wire):
    node.lwwregister("~hub/links/item").set({})
    node.map("item:1").update({"name": "lamp"})
    for command in "EXPIRE item:1 1", "SET item:1 x", "FLUSHDB":
        script = "redis.call('SET', 'a', 1) pcall(redis.pcall, unpack(ARGV))"
        assert refused(wire("EVAL", script, 0, *command.split()), "hub")
    assert wire.pipeline("GET a", "TTL item:1", "HGET item:1 name") == [NULL, -1, b"lamp"]


def test_the_interruptible_patterns_equal_those_of_lua():
    lua, chance = LuaRuntime(), random.Random(0)
    ours, theirs = lua.execute(files("crdtsync.redis.scripts").joinpath("patterns.lua").read_text()), lua.eval("string")
    ours.steps_max = 0
    results = lua.eval("""function(library, text, pattern, start)
        local all = {}
        for one, other in library.gmatch(text, pattern) do all[#all + 1] = one .. "," .. tostring(other) end
        return all, {library.find(text, pattern, start)}, {library.match(text, pattern, start)},
            {library.gsub(text, pattern, "<%0%1%%>")}, {library.gsub(text, pattern, {a = 1}, 2)},
            {library.gsub(text, pattern, string.upper)}, {library.find(text, pattern, start, true)}
    end""")
    pieces = [
        "a",
        "b",
        "a*",
        ".-",
        "b+",
        ".",
        "%d?",
        "[ab]+",
        "[^a]",
        "[]a]*",
        "[%]1-2]",
        "(a*)",
        "(.(b?))",
        "()",
        "%b()",
        "%f[%a]",
        "%(",
        "$",
        "^",
    ]
    for _ in range(cases(5000)):
        text = "".join(chance.choices("aab1()]^$", k=chance.randrange(9)))
        pattern = chance.choice(["", "", "^", "(.)%1"]) + "".join(chance.choices(pieces, k=chance.randrange(4)))
        given = text, pattern, chance.randrange(-3, 5)
        one, other = ([list(each.values()) for each in results(library, *given)] for library in (ours, theirs))
        assert one == other, given


def test_the_cache_forgets_the_script_that_was_unused_for_longest(wire, monkeypatch):
    monkeypatch.setattr(cache, "SCRIPT_CACHE_BYTES_MAX", 700)
    digests = [wire("SCRIPT", "LOAD", f"return {number}") for number in (1, 2, 1, 3)]
    assert wire("SCRIPT", "EXISTS", *digests) == [1, 0, 1, 1]


def test_without_the_library_the_node_says_so_and_counts_refusals(node, wire_to, monkeypatch, caplog):
    monkeypatch.setattr(session, "is_installed", lambda: False)
    wire = wire_to(node)
    assert "scripts are off" in caplog.text
    assert refused(wire("EVAL return 0"), "crdtsync[lua]")
    assert wire.pipeline("lpush l a", "LPUSH l a", "hunter2", "SET a 1")[-1] == OK
    assert node.status()["service"][0]["refused_commands"] == {"EVAL": 1, "LPUSH": 2, "unknown": 1}
