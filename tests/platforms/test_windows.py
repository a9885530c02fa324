"""The store, its clients, the command line and a branch work under Wine, together with nodes on Linux."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest
import redis

import crdtsync
from crdtsync.devtools.ports import free_port
from tests.hub.helpers import until
from tests.hub.invitations.office import Office, succeed
from tests.platforms.wine import PATIENCE, on_windows
from tests.security.test_other_users import OtherUser

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("wine"), pytest.mark.timeout(1800)]  # one compiles

CRDTSYNC = ("-m", "crdtsync")
ON_SHARE = "is on a network share, where a database can be corrupted. Use a local disk."
AWKWARD = "a\r\nb\n\x1aé"  # which a file in text mode would change


def program(text):
    return "-c", f"import sys, crdtsync\n{text}"


def test_both_clients_use_a_node_on_linux(wine):
    text = """
import asyncio, crdtsync.aio
with crdtsync.connect(sys.argv[1]) as client:
    client.pncounter("stock").increment(3)
async def main():
    async with crdtsync.aio.connect(sys.argv[1]) as client:
        await client.pncounter("stock").increment(4)
asyncio.run(main())
"""
    with crdtsync.open(None) as node, crdtsync.serve(node) as server:
        wine.run(*program(text), server.address)
        assert node.get("stock") == 7


def test_an_embedded_node_replicates_with_one_on_linux(wine, tmp_path):
    text = """
import time
with crdtsync.open(sys.argv[1], listen="127.0.0.1:0", join=[sys.argv[2]]) as node:
    node.pncounter("stock").increment(1)
    while node.get("stock") != 6:
        time.sleep(0.1)
    print("equal")
    sys.stdin.readline()
"""
    with crdtsync.open(tmp_path / "linux", listen="127.0.0.1:0") as node:
        node.pncounter("stock").increment(5)
        with wine.start(*program(text), tmp_path / "windows", node.address) as other:
            other.wait_for("equal")
            until(lambda: node.get("stock") == 6, PATIENCE)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as two users")
def test_a_node_refuses_another_user(wine):
    text = """
with crdtsync.open(None) as node, crdtsync.serve(node) as server:
    print("serves", server.address)
    sys.stdin.readline()
"""
    with wine.start(*program(text)) as node:
        address = node.wait_for("serves").split()[1]
        with OtherUser(address) as other, pytest.raises(crdtsync.errors.Denied, match="uid 65534"):
            crdtsync.connect(other.address)


@pytest.mark.parametrize("durability", ["group", "each"])
def test_a_killed_node_loses_no_returned_write(wine, tmp_path, durability):
    text = """
node = crdtsync.open(sys.argv[1], durability=sys.argv[2])
print("found", node.get("sales") or 0)
while True:
    node.pncounter("sales").increment(1)
    print("sold", node.get("sales"))
"""
    returned = 0
    for _ in range(3):
        with wine.start(*program(text), tmp_path / "data", durability) as node:
            found = int(node.wait_for("found").split()[1])
            assert found >= returned
            node.wait_for(f"sold {found + 300}")
            node.kill()
            node.finish()
            returned = max(int(line.split()[1]) for line in node.seen[:-1] if line.startswith("sold "))
    with crdtsync.open(tmp_path / "data") as node:
        assert node.get("sales") >= returned


def test_a_directory_moves_between_linux_and_windows_and_grows_there(wine, tmp_path):
    text = f"""
import os
with crdtsync.open(sys.argv[1]) as node:
    assert node.get("note") == {{"linux": {AWKWARD!a}}}
    node.map("note").update({{"windows": {AWKWARD!a}}})
    for number in range(300):
        node.lwwregister(f"large:{{number}}").set(os.urandom(100_000))
"""
    data = tmp_path / "data"
    with crdtsync.open(data) as node:
        node.map("note").update({"linux": AWKWARD})
    wine.run(*program(text), data)
    for command in ("compact", "check"):
        wine.run(*CRDTSYNC, command, data)
    with crdtsync.open(data) as node:
        assert node.get("note") == {"linux": AWKWARD, "windows": AWKWARD}
        assert [len(node.get(f"large:{number}")) for number in range(300)] == [100_000] * 300


def test_processes_share_a_directory_and_keep_out_one_that_does_not(wine, tmp_path):
    sharing = """
with crdtsync.open(sys.argv[1], shared=True) as store:
    store.pncounter("visits").increment(1)
    print("visits", store.get("visits"))
    sys.stdin.readline()
"""
    data = tmp_path / "data"
    with wine.start(*program(sharing), data) as first, wine.start(*program(sharing), data) as second:
        first.wait_for("visits"), second.wait_for("visits")
        assert wine.run(*CRDTSYNC, "get", "visits", "--node", data)[-1].split() == ["pncounter", "2"]
        assert "StoreInUse" in wine.run(*program("crdtsync.open(sys.argv[1])"), data, code=1)[-1]


def test_the_command_line_starts_backs_up_and_stops_a_node(wine, tmp_path):
    data, backup = tmp_path / "data", tmp_path / "data.backup"
    with wine.start(*CRDTSYNC, "start", data, "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0") as node:
        address = node.wait_for(" is ready: ").split("clients ")[1].split(",")[0].split(". ")[0]
        with crdtsync.connect(address) as client:
            client.lwwregister("note").set(AWKWARD)
        assert address in " ".join(wine.run(*CRDTSYNC, "status", "--node", data))
        wine.run(*CRDTSYNC, "backup", "create", backup, "--node", data)
        assert "Stop the node" in " ".join(wine.run(*CRDTSYNC, "compact", data, code=1))
        wine.run(*CRDTSYNC, "stop", "--node", data)
        assert node.finish() == 0
    succeed("backup", "restore", "--new-cluster", backup, tmp_path / "restored")
    with crdtsync.open(tmp_path / "restored") as restored:
        assert restored.get("note") == AWKWARD


def test_a_redis_client_uses_numbers_beyond_32_bits(wine, tmp_path):
    port = free_port()
    with wine.start(*CRDTSYNC, "start", tmp_path / "data", "--redis", f"127.0.0.1:{port}") as node:
        node.wait_for(" is ready: ")
        with redis.Redis("127.0.0.1", port) as client:
            assert [client.incrby("visits", 1 << 40) for _ in range(3)] == [1 << 40, 2 << 40, 3 << 40]
            for number in range(20):  # a deadline holds its value's checksum, and about half of those exceed 31 bits
                client.set(f"note:{number}", f"{AWKWARD}{number}", px=1 << 33)
                assert client.get(f"note:{number}").decode() == f"{AWKWARD}{number}"
                assert 1 << 32 < client.pttl(f"note:{number}") <= 1 << 33


def test_workers_are_refused_with_a_reason(wine, tmp_path):
    printed = wine.run(*CRDTSYNC, "start", tmp_path / "data", "--workers", "2", code=2)
    assert "do not work on Windows" in " ".join(printed)


def test_ctrl_c_ends_a_program_that_waits_for_a_change(wine):
    text = """
import threading
with crdtsync.open(None) as node, node.watch() as changes:
    threading.Timer(0.5, print, ["waiting"]).start()
    try:
        next(changes)
    except KeyboardInterrupt:
        print("interrupted")
"""
    with wine.start(*program(text)) as waiting:
        waiting.wait_for("waiting")
        waiting.process.send_signal(signal.SIGINT)  # which Wine turns into the console's event
        waiting.wait_for("interrupted")
        assert waiting.finish() == 0


def test_ctrl_c_ends_the_commands_watch_and_start(wine, tmp_path):
    with wine.start(*CRDTSYNC, "start", tmp_path / "data") as node:
        node.wait_for(" is ready: ")
        with wine.start(*CRDTSYNC, "watch", "--node", tmp_path / "data") as watch:
            watch.wait_for("Watching")
            for command in watch, node:
                command.process.send_signal(signal.SIGINT)
                assert command.finish() == 130, command.seen


def test_no_store_is_opened_on_a_network_share(wine):
    text = """
for path in sys.argv[1:]:
    for shared in False, True:
        try:
            crdtsync.open(path, shared=shared)
        except crdtsync.errors.ConfigError as error:
            print(error.message)
"""
    paths = [r"\\office\files\data", "//office/files/data", r"\\?\UNC\office\files\data", r"N:\data", r"\\?\n:\data"]
    assert wine.run(*program(text), *paths) == [f"{path} {ON_SHARE}" for path in paths for _ in range(2)]
    for command, code in ("start", 2), ("doctor", 1):
        assert ON_SHARE in " ".join(" ".join(wine.run(*CRDTSYNC, command, paths[0], code=code)).split())
    assert not (wine.share / "data").exists()


def test_the_hub_uses_no_database_on_a_network_share(wine, tmp_path):
    for database in tmp_path / "local.db", wine.share / "old.db":
        with closing(sqlite3.connect(database)) as connection:
            connection.execute("CREATE TABLE stock (id INTEGER PRIMARY KEY)")
    local = rf"\\?\{on_windows(tmp_path)}\local.db"  # it begins like a share
    for source, target, code in (r"\\office\files\old.db", local, 1), (local, r"N:\new.db", 0):
        ends = "--from", f"sqlite:///{source}", "--to", f"sqlite:///{target}"
        printed = wine.run(*CRDTSYNC, "hub", "init", tmp_path / "hub.toml", *ends, code=code)
        assert ON_SHARE in " ".join(printed)
    with wine.start(*CRDTSYNC, "start", tmp_path / "data", "--hub", tmp_path / "hub.toml") as node:
        node.wait_for(ON_SHARE)
    assert not (wine.share / "new.db").exists()


def test_a_local_path_that_begins_like_a_share_works(wine, tmp_path):
    text = """
with crdtsync.open(sys.argv[1]) as node:
    node.map("stock:tea").update({"quantity": 7})
    print(node.sql("select quantity from stock")[0]["quantity"])
"""
    assert wine.run(*program(text), rf"\\?\{on_windows(tmp_path)}\data") == ["7"]


def test_an_invited_branch_sells_offline_and_ends_equal_with_an_office_on_linux(wine, tmp_path):
    till, sale = tmp_path / "leeds.db", "UPDATE stock SET quantity = quantity - 3"
    # Wine's file locks are not those of Linux, so only Windows opens the branch's database while it runs.
    sql = program(
        "import sqlite3, time\n"
        "with sqlite3.connect(sys.argv[1], timeout=60) as till:\n"
        "    while till.execute(sys.argv[2]).fetchall() == [(0,)]: time.sleep(0.2)"
    )
    has_table = "SELECT count(*) FROM sqlite_master WHERE name = 'stock'"
    with Office(tmp_path) as office:
        joining = "--invite", office.start().invite(), "--database", f"sqlite:///{on_windows(till)}"
        with wine.start(*CRDTSYNC, "start", tmp_path / "leeds", *joining) as leeds:
            leeds.wait_for(" is ready: ")
            for query in has_table, "SELECT count(*) FROM stock":
                wine.run(*sql, till, query)
            office.stop()
            wine.run(*sql, till, sale)
        office.database.run(sale)
        office.start()
        with wine.start(*CRDTSYNC, "start", tmp_path / "leeds"):
            wine.run(*sql, till, "SELECT count(*) FROM stock WHERE quantity = 94")
            until(lambda: office.database.rows("SELECT quantity FROM stock") == [(94,)], PATIENCE)
    with closing(sqlite3.connect(till)) as connection:
        assert connection.execute("SELECT name, quantity FROM stock").fetchall() == [("Tea", 94)]
