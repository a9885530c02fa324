"""An imitation of what client libraries send when they connect. These libraries are not run here."""

from crdtsync.redis import serve_redis
from tests.access.conftest import Secured
from tests.redis.wire import Error, Wire

# A library goes on after an error in a command that is marked with "?".
HANDSHAKES = {
    "go-redis": """
        HELLO 3 AUTH default TOKEN SETNAME shop; SELECT 1; ? CLIENT MAINT_NOTIFICATIONS ON
        CLIENT SETINFO LIB-NAME go-redis(,go1.24.1); CLIENT SETINFO LIB-VER 9.16.0; PING
    """,
    "Jedis": """
        AUTH ada TOKEN; CLIENT SETNAME shop; CLIENT SETINFO LIB-NAME jedis; CLIENT SETINFO LIB-VER 5.2.0
        ? CLIENT MAINT_NOTIFICATIONS ON; SELECT 1; PING
    """,
    "Lettuce": """
        HELLO 3 AUTH default TOKEN; SELECT 1; CLIENT SETINFO lib-name Lettuce
        CLIENT SETINFO lib-ver 6.5.0.RELEASE/abc1234; ? CLIENT MAINT_NOTIFICATIONS on
    """,
    "StackExchange.Redis": """
        AUTH TOKEN; CLIENT SETNAME WEB1(SE.Redis-v2.8.0); CONFIG GET timeout; CONFIG GET replica-read-only
        CONFIG GET databases; ? SENTINEL MASTERS; INFO replication; INFO server; ? CLUSTER NODES
        GET __Booksleeve_TieBreak; ECHO id; SUBSCRIBE __Booksleeve_MasterChanged; PING
    """,
    "phpredis": "AUTH TOKEN; SELECT 1; AUTH TOKEN; ECHO phpredis:0:0",
}


def test_each_library_gets_the_replies_that_it_needs(stack):
    secured = Secured(stack)
    address, token = (
        stack.enter_context(serve_redis(secured.node, "127.0.0.1:0")).address,
        secured.token("ada", "writer"),
    )
    for library, handshake in HANDSHAKES.items():
        steps = [step.strip() for step in handshake.strip().replace("TOKEN", token).replace("\n", ";").split(";")]
        with Wire(address) as wire:
            replies = wire.pipeline(*(step.removeprefix("?") for step in steps))
            assert [isinstance(reply, Error) for reply in replies] == [step[0] == "?" for step in steps], library


def test_the_facts_by_which_libraries_choose_their_mode(wire):
    assert {b"redis_version:7.0.0", b"redis_mode:standalone", b"role:master", b"loading:0"} <= set(wire("INFO").split())
    facts = wire("HELLO 3")
    assert [facts[name] for name in (b"version", b"proto", b"mode", b"role")] == [b"7.0.0", 3, b"standalone", b"master"]
    assert type(facts[b"id"]) is int
