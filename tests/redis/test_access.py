"""Tokens, roles, the audit log and TLS apply to Redis clients as to the others."""

import ssl

import pytest

import crdtsync
from crdtsync.access import READ, WRITE, guard_of
from crdtsync.access.policy import Rule
from crdtsync.errors import InsecureAddress
from crdtsync.redis import rounds, serve_redis
from crdtsync.redis import server as server_module
from tests.access.conftest import Secured
from tests.cli.running import call
from tests.redis.commands import FORWARD
from tests.redis.wire import NULL, OK, Status, Wire, encode, refused
from tests.security import support
from tests.system.integration.waiting import until


@pytest.fixture
def secured(stack):
    return Secured(stack)


@pytest.fixture
def node(secured):
    return secured.node


@pytest.fixture
def user(secured, connect):
    def log_in(name, *permissions):
        wire = connect()
        assert wire("AUTH", secured.token(name, *permissions)) == OK
        return wire

    return log_in


def test_nothing_works_before_auth(secured, node, wire):
    token = secured.token("ada", "writer")
    for command in "GET a", "SET a 1", "PING", "KEYS *", "FLUSHALL", "INFO", "MULTI", "WATCH a", "HELLO 3", "SELECT 1":
        assert refused(wire(command), "NOAUTH"), command
    assert all(refused(reply, "NOAUTH") for reply in wire.pipeline(*["SET a 1"] * 20))
    assert all(refused(reply, "Authentication required") for reply in wire.pipeline("MULTI", "EXEC"))
    for command in ["AUTH", "guess"], ["AUTH", b"\xff"], ["AUTH", ""], ["AUTH", "bob", token]:
        assert refused(wire(command), "WRONGPASS")
    assert "a" not in node
    assert wire("HELLO", 3, "AUTH", "default", token)[b"proto"] == 3
    assert wire.pipeline(["AUTH", "ada", token], "INCR a", "RESET") == [OK, 1, Status("RESET")]
    assert refused(wire("GET a"), "NOAUTH")
    assert token not in repr(secured.guard.audit.tail(1000))


def test_a_role_covers_every_key_that_a_command_reads_or_writes(node, user):
    node.lwwregister("secret").set("1")
    node.orset("secrets").add("a")
    node.lwwregister("drop:1").set("1")
    rules = Rule(READ, "default", "cart:"), Rule(WRITE, "default", "cart:"), Rule(WRITE, "default", "drop:")
    wire = user("shop", *rules)
    assert wire.pipeline("SET cart:1 5", ["SADD", b"cart:\xff", "a"], "SET drop:2 1") == [OK, 1, OK]
    before = node.bucket("default").digest()
    for command in [
        "GET secret", "MGET cart:1 secret", "MSET cart:1 1 secret 2", "DEL cart:1 secret", "EXISTS secret",
        "RENAME secret cart:2", "RENAME drop:1 cart:2", "RENAME cart:1 secret", "SUNIONSTORE cart:2 secrets",
        "SMOVE secrets cart:2 a", "SINTERCARD 1 secrets", "WATCH secret", "SSCAN secrets 0", "GET drop:1",
        "SET drop:1 2 get", "GETDEL drop:1", "FLUSHDB", "FLUSHALL", "EXPIRE secret 1", "TTL secret", "INCR drop:1",
    ]:  # fmt: skip
        assert refused(wire(command), "NOPERM"), command
    assert refused(wire.pipeline("MULTI", "INCR cart:1", "GET secret", "EXEC")[-1], "EXECABORT")
    assert refused(wire.pipeline("MULTI", "INCR cart:1", "FLUSHDB", "EXEC")[-1], "may not write")
    replies = wire.pipeline(*["GET cart:1"] * 20, "GET secret", "GET cart:1")
    assert replies.count(b"5") == 21 and refused(replies[20], "NOPERM")
    assert wire("KEYS *") == wire.scan("SCAN") == [b"cart:1", b"cart:\xff"]
    assert wire("DBSIZE") == 2
    assert all(refused(reply, "NOPERM") for reply in wire.pipeline("SELECT 1", "GET cart:1", "KEYS *")[1:])
    assert node.bucket("default").digest() == before


def test_each_command_of_a_script_needs_the_role_and_its_write_is_audited(secured, node, user, connect):
    node.lwwregister("secret").set("1")
    assert refused(connect()("EVAL", "return 1", 0), "NOAUTH")
    wire = user("shop", Rule(READ, "default", "cart:"), Rule(WRITE, "default", "cart:"))
    assert wire("EVAL", FORWARD, 0, "INCR", "cart:1") == 1
    for command in "GET secret", "SET secret 2", "RENAME secret cart:2", "FLUSHDB":
        assert refused(wire("EVAL", FORWARD, 1, "cart:1", *command.split()), "NOPERM"), command
    assert wire("EVAL", FORWARD, 0, "KEYS", "*") == [b"cart:1"] and node.get("secret") == "1"
    assert refused(wire("SCRIPT FLUSH"), "NOPERM")
    assert ("shop", "write", "default/cart:1", "ok") in secured.log()


def test_a_denied_script_is_told_that_its_earlier_writes_stay(secured, user):
    wire = user("shop", Rule(READ, "default", "cart:"), Rule(WRITE, "default", "cart:"))
    reply = wire("EVAL", "redis.call('INCR', 'cart:1') redis.call('INCR', 'secret')", 0)
    assert refused(reply, "earlier writes stay") and "Nothing was changed" not in reply.text
    checks = {"INCR cart:1": 1, "INCR secret": NULL, "GET secret": NULL, "FLUSHDB": NULL, "GET": 1}
    script = "return redis.acl_check_cmd(unpack(ARGV))"
    assert {command: wire("EVAL", script, 0, *command.split()) for command in checks} == checks
    assert wire("GET cart:1") == b"1"


def test_channels_follow_the_present_roles(secured, user):
    publisher, revoked = user("ada", "writer"), user("bob", "reader")
    narrow = user("shop", Rule(READ, "redis-channels", "shop:"), Rule(WRITE, "default", ""))
    for command in "SUBSCRIBE shop:1 hr", "PSUBSCRIBE hr*", "PUBLISH shop:1 x", "PUBSUB NUMSUB hr":
        assert refused(narrow(command), "NOPERM"), command
    assert refused(narrow("EVAL", FORWARD, 0, "PUBLISH", "hr", "x"), "NOPERM")
    revoked("SUBSCRIBE hr")
    assert narrow.pipeline("PUBSUB CHANNELS", "PSUBSCRIBE *") == [[], [b"psubscribe", b"*", 1]]
    secured.registry.remove_user("bob")
    assert publisher.pipeline("PUBLISH hr secret", "PUBLISH shop:1 open") == [0, 1]
    assert narrow.read() == [b"pmessage", b"*", b"shop:1", b"open"] and refused(revoked("PING"), "NOAUTH")


def test_a_revocation_reaches_an_open_connection_and_its_transaction(secured, node, user):
    wire = user("ada", "writer")
    wire.pipeline("MULTI", "SET a 1")
    secured.registry.grant("ada", ["reader"])
    secured.registry.revoke("ada", ["writer"])
    assert refused(wire("EXEC"), "may not write")
    assert wire("GET a") == NULL
    secured.registry.remove_user("ada")
    assert refused(wire("GET a"), "NOAUTH The token is unknown or revoked")


def test_writes_flushes_and_denials_are_in_the_audit_log(secured, user):
    user("ada", "writer").pipeline("GET a", "SET b secret-value", "FLUSHDB")
    user("bob", "reader")("DEL c")
    user("cy", "writer").pipeline("MULTI", "SADD d 1", "EXEC")
    user("di", "writer").pipeline(*["INCR e"] * 20)
    assert set(secured.log()) == {
        ("ada", "write", "default/b", "ok"), ("ada", "redis.flush", "default", "ok"),
        ("bob", "write", "default/c", "denied"), ("cy", "write", "default/d", "ok"), ("di", "write", "default/e", "ok"),
    }  # fmt: skip


def test_strangers_get_little_room_and_give_up_their_place(secured, stack, monkeypatch):
    monkeypatch.setattr(rounds, "CONNECTIONS_MAX", 2)
    address = stack.enter_context(serve_redis(secured.node, "127.0.0.1:0")).address
    known, stranger = stack.enter_context(Wire(address)), stack.enter_context(Wire(address))
    assert known.pipeline(["AUTH", secured.token("ada", "writer")], ["SET", "k", "x" * 200_000]) == [OK, OK]
    newcomer = stack.enter_context(Wire(address))
    assert stranger.is_closed()
    newcomer.socket.sendall(encode(["SET", "k", "x" * 200_000])[:50_000])
    assert refused(newcomer.read(), "before AUTH") and newcomer.is_closed()
    assert known("STRLEN k") == 200_000


def test_plaintext_stays_on_loopback(node, tmp_path):
    with pytest.raises(InsecureAddress, match="not encrypted"):
        serve_redis(node, "0.0.0.0:0")
    done = call("start", str(tmp_path / "node"), "--redis", "0.0.0.0:0")
    assert done.code != 0 and "not a loopback address" in done.err and not (tmp_path / "node").exists()


def test_tls_with_a_token_or_a_certificate(stack, tmp_path, monkeypatch):
    paths = support.write(tmp_path / "node", support.node_pair("a"))
    node = stack.enter_context(crdtsync.open(None, **support.settings(paths)))
    monkeypatch.setattr(server_module, "is_loopback", lambda host: False)  # the server acts as on a network
    server = stack.enter_context(serve_redis(node, "127.0.0.1:0"))
    assert server.url.startswith("rediss://")

    def connect(pair=None):
        context = ssl.create_default_context(cafile=paths.tls_ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if pair is not None:
            own = support.write(tmp_path / "client", pair)
            context.load_cert_chain(own.tls_cert, own.tls_key)
        return stack.enter_context(Wire(server.address, context))

    wire = connect()
    assert all(refused(reply, "Access control is off") for reply in wire.pipeline("SET a 1", "AUTH x", "KEYS *"))
    registry = guard_of(node).registry
    registry.grant("ada", ["writer"])
    registry.grant("bob", ["reader"])
    registry.set_enabled(True)
    assert refused(wire("GET a"), "NOAUTH")
    value = b"x" * 300_000
    assert wire.pipeline(["AUTH", registry.create_token("ada")[0]], ["SET", "a", value], "GET a") == [OK, OK, value]
    read, written = connect(support.client_pair("bob")).pipeline("STRLEN a", "DEL a")
    assert read == len(value) and refused(written, "NOPERM")
    with pytest.raises((OSError, EOFError)):
        connect(support.client_pair("ada", ca="other")).read()
    with pytest.raises((OSError, EOFError, KeyError, ValueError)), Wire(server.address) as plain:
        plain("GET a")
    assert wire.pipeline("STRLEN a", "QUIT") == [len(value), OK]
    wire.close()
    until(lambda: node.status()["service"][0]["connections"] == 1, what="the end of the other connections")
