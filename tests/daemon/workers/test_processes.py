"""`crdtsync start --workers` as real processes, between two PostgreSQL databases under load."""

import json
import os
import random
import shutil
import signal
import socket
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.cli.running import READY, Process, call, started
from tests.hub.repeating import repeating
from tests.security.support import node_pair, write
from tests.system.integration.waiting import until
from tests.test_encryption import key_pair

# Each test runs several hubs that fail over within seconds.  Two such tests at once would starve them.
pytestmark = [pytest.mark.long, pytest.mark.xdist_group("workers")]
ALL = "SELECT id, name FROM items ORDER BY id"
ROWS = 200


class Shop:
    """Two databases, and a hub file that keeps a table with four partitions equal in both."""

    def __init__(self, database, folder):
        self.a, self.b, self.file = database("postgres"), database("postgres"), folder / "hub.toml"
        text = f"hub.failover_after = 3\nsystems.a = {self.a.settings}\nsystems.b = {self.b.settings}\n"
        text += '[entities.item]\npartitions = 4\nresource = "items"\nfields = { name = "lww" }\n'
        for name, system in (("a", self.a), ("b", self.b)):
            system.run("CREATE TABLE items (id integer PRIMARY KEY, name text)")
            text += f'[[flows]]\nsystem = "{name}"\nentity = "item"\ndirection = "both"\n'
        self.file.write_text(text)
        self.expected = dict.fromkeys(range(1, ROWS + 1), "first")
        self.a.run(f"INSERT INTO items SELECT id, 'first' FROM generate_series(1, {ROWS}) id")

    def node(self, directory, *flags):
        return started(directory, "--hub", str(self.file), *flags)

    def until_right(self):
        expected = sorted(self.expected.items())
        until(lambda: list(self.a.rows(ALL)) == list(self.b.rows(ALL)) == expected, 90)

    def load(self):
        """Inserts and edits go on during the block. Each row is edited in one database, so the outcome is known."""
        rng = random.Random(1)

        def write_rows():
            new, old = len(self.expected) + 1, rng.randint(1, ROWS)
            rng.choice((self.a, self.b)).run(f"INSERT INTO items VALUES ({new}, 'new')")
            (self.a, self.b)[old % 2].run(f"UPDATE items SET name = 'edit {new}' WHERE id = {old}")
            self.expected |= {new: "new", old: f"edit {new}"}

        return repeating(write_rows, 0.05)


@pytest.fixture
def shop(database, tmp_path):
    return Shop(database, tmp_path)


def run(directory, *arguments):
    done = call(*arguments, "--node", str(directory), "--output", "json")
    assert done.code == 0, done.out + done.err
    return json.loads(done.out)


def settled(directory):
    try:
        return until(lambda: (workers := run(directory, "workers"))["settled"] and workers["each"], 90)
    except AssertionError as error:
        raise AssertionError(call("status", "--node", str(directory)).out) from error


def hub_state(directory):
    done = call("hub", "status", "--node", str(directory), "--output", "json")
    assert done.out, done.err
    return json.loads(done.out)["state"]


def shares(workers):
    return [len(worker["partitions"]) for worker in workers]


def is_running(pid):
    stat = Path(f"/proc/{pid}/stat")
    try:
        return stat.read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def readiness(node):
    try:
        with urllib.request.urlopen(f"{node.addresses['http']}/readyz") as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()


def test_workers_come_go_and_are_killed_under_load_with_mutual_tls(shop, tmp_path):
    files, data = write(tmp_path / "tls", node_pair("a")), tmp_path / "d"
    tls = ("--tls-ca", files.tls_ca, "--tls-cert", files.tls_cert, "--tls-key", files.tls_key)
    with shop.node(data, "--workers", "2", *tls) as node:
        first = settled(data)
        assert [worker["name"] for worker in first] == ["a", "a~worker-2"] and shares(first) == [2, 2]
        shop.until_right()
        with shop.load():
            os.kill(first[1]["pid"], signal.SIGKILL)
            node.wait_for("a~worker-2 is down.* killed by signal 9")
            assert shares(run(data, "workers", "3")["each"]) == [1, 1, 2]
            assert call("workers", "1", "--wait", "0.5", "--node", str(data)).code in (0, 3)
            children = [worker["pid"] for worker in run(data, "workers")["each"][1:]]
            node.end(signal.SIGKILL)  # in the middle of that change
            until(lambda: not any(map(is_running, children)), 90)
    with shop.node(data, "--workers", "2", *tls) as node:
        with shop.load():
            assert shares(settled(data)) == [4]  # the setting is the same as before, so the command lasts
            assert [path.name for path in (data / "workers").iterdir()] == ["workers.json"]
            assert {member["state"] for member in run(data, "members") if member["node"] != "a"} == {"left"}
            last = run(data, "workers", "2")["each"]
        shop.until_right()
        assert {row["drift"] for row in run(data, "hub", "verify")["flows"]} == {0}
        until(lambda: hub_state(data) == "healthy", 90)
        for key in range(1, 9):
            assert shop.expected[key] in str(run(data, "hub", "why", f"item:{key}"))
        assert node.end() == 0 and not is_running(last[1]["pid"])
        assert "Traceback" not in node.stderr and "a~worker-2 crdtsync.workers: a~worker-2 is ready" in node.stderr


def test_a_worker_that_is_down_shows_and_a_backup_has_its_partitions(shop, tmp_path):
    data, restored, full, later = (tmp_path / name for name in ("d", "r", "full", "later"))
    with shop.node(data, "--workers", "2", "--http", "127.0.0.1:0", "--admin", f"unix:{data}/admin.sock") as node:
        _, child = settled(data)
        shop.until_right()
        assert readiness(node) == "ok\n"
        warnings = [line for line in call("status", "--node", str(data)).out.splitlines() if "!" in line]
        assert [line for line in warnings if "The machine was overloaded" not in line] == []
        assert child["name"] in {row["node"] for row in json.loads(call("digest", "-n", str(data), "-o", "json").out)}
        assert call("compact", str(data)).code == 0
        assert "before its workers" in call("leave", "--node", str(data)).err
        remote = call("backup", "create", str(full), "--node", f"unix:{data}/admin.sock")
        assert remote.code and "backup create DIR FILE" in remote.err and not full.exists()
        assert call("backup", "create", str(data), str(full)).code == 0
        assert "crdtsync workers 1" in call("backup", "merge", str(full), "--node", str(data)).err

        shutil.move(data / "workers" / "2", tmp_path / "away")
        os.kill(child["pid"], signal.SIGKILL)
        until(lambda: "is missing" in readiness(node), 90)
        assert "is missing" in call("status", "--node", str(data)).out
        doctor = call("doctor", "--node", str(data))
        assert doctor.code and f"{child['name']} is down" in doctor.out
        assert call("backup", "create", str(data), str(later)).code and not list(tmp_path.glob("later*"))
        shutil.move(tmp_path / "away", data / "workers" / "2")
        with shop.load():
            until(lambda: readiness(node) == "ok\n", 90)
        shop.until_right()
        assert node.end() == 0

    assert "workers/2: this worker's store was checked too" in call("check", str(data)).out
    assert call("compact", str(data)).code == 0
    assert call("backup", "create", str(data), str(later), "--since", str(full)).code == 0
    assert call("backup", "verify", *map(str, tmp_path.glob("[fl][ua]*"))).code == 0
    sealed, public = str(tmp_path / "sealed.age"), key_pair(tmp_path / "identity")
    assert call("backup", "create", str(data), sealed, "--encrypt-to", public).code == 0
    assert Path(f"{sealed}.worker-2").read_bytes().startswith(b"age-encryption.org/")
    assert "sealed.age.worker-2: full" in call("backup", "verify", sealed, "--identity", str(tmp_path / "identity")).out
    Path(f"{later}.worker-2").rename(tmp_path / "away")
    assert "later.worker-2 is missing" in call("backup", "restore", str(full), str(later), str(restored)).err
    (tmp_path / "away").rename(f"{later}.worker-2")
    assert call("backup", "restore", str(full), str(later), str(restored), "--new-cluster").code == 0
    with started(restored):  # without a hub, which could read the rows again
        buckets = [name for name in run(restored, "status")["buckets"] if name[-2] == "-"]
        assert sum(len(run(restored, "keys", "item:", "--bucket", name)) for name in buckets) == len(shop.expected)
        assert run(restored, "backup", "merge", str(full), str(later))["rows"] == 0


def test_a_machine_holds_only_some_partitions_and_never_gives_up_the_last_copy(shop, tmp_path):
    one, two = tmp_path / "1", tmp_path / "2"
    with shop.node(one, "--name", "one") as node:
        shop.until_right()
        assert shares(settled(one)) == [4] and not (one / "workers").exists()
        node.end()
    with shop.node(one, "--partitions", "0-1") as node:
        assert shares(settled(one)) == [4]
        joining = ("--name", "two", "--join", node.addresses["peers"])
        with shop.node(two, *joining, "--partitions", "2,3", "--workers", "2") as other:
            with shop.load():
                assert sorted(worker["partitions"] for worker in settled(two)) == [[2], [3]]
                until(lambda: settled(one)[0]["partitions"] == [0, 1], 90)
            shop.until_right()
            assert other.end() == 0


def test_a_machine_is_down_is_evicted_with_its_worker_and_comes_back(shop, tmp_path):
    one, two = tmp_path / "1", tmp_path / "2"
    with shop.node(one, "--name", "one") as node:
        flags = ("--name", "two", "--join", node.addresses["peers"])
        with shop.node(two, *flags, "--workers", "2") as other:
            assert shares(settled(two)) == [2, 2]
            shop.until_right()
            other.end(signal.SIGKILL)
        assert call("evict", "two", "--force", "--yes", "--node", str(one)).code == 0
        states = {member["node"]: member["state"] for member in run(one, "members")}
        assert states == {"one": "member", "two": "evicted", "two~worker-2": "evicted"}
        with shop.load(), shop.node(two, *flags, "--workers", "3") as other:
            assert shares(settled(two)) == [1, 1, 2]
            for file in run(two / "workers" / "2", "rescue", "show"):  # they would keep it from being removed
                assert call("rescue", "drop", file["name"], "--yes", "--node", str(two / "workers" / "2")).code == 0
            assert other.end() == 0
        with started(two, *flags) as other:  # neither the hub nor the workers
            until(lambda: len(settled(two)) == 1, 90)
            assert sum(name.startswith("~partition-") for name in run(two, "buckets", "show")["own"]["buckets"]) == 8
            assert other.end() == 0
        shop.until_right()


def test_a_worker_whose_port_is_taken_says_so_and_can_be_removed_again(shop, tmp_path):
    data = tmp_path / "d"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        node = Process(
            str(data), "--hub", str(shop.file), "--listen", "127.0.0.1:0", "--serve", f"127.0.0.1:{port - 100}"
        )
        try:
            node.wait_for(READY)
            assert call("workers", "2", "--wait", "0.1", "--node", str(data)).code == 3
            node.wait_for(f"worker-2 is down.* Cannot listen on 127.0.0.1:{port}")
            shop.until_right()
            assert shares(run(data, "workers", "1", "--wait", "60")["each"]) == [4]
        finally:
            node.end()


def test_workers_take_a_reloaded_file_under_load_and_keep_running(shop, tmp_path):
    data, text = tmp_path / "d", shop.file.read_text()
    with shop.node(data, "--workers", "2"):
        before = settled(data)
        shop.until_right()
        shop.file.write_text(text.replace('name = "lww"', 'name = "union"'))
        refused = call("hub", "reload", "--node", str(data))
        assert refused.code == 1 and "hub.toml:7: `name` has data" in refused.out, refused
        for system in (shop.a, shop.b):
            system.run("ALTER TABLE items ADD note text")
        shop.file.write_text(text.replace('name = "lww"', 'name = "lww", note = "lww"'))
        with shop.load():
            done = call("hub", "reload", "--node", str(data))
        assert done.code == 0 and "Changed `fields.note` of the entity item." in done.out, done
        shop.a.run(f"UPDATE items SET note = 'new' WHERE id <= {ROWS}")
        until(lambda: list(shop.b.rows("SELECT count(note) FROM items")) == [(ROWS,)], 90)
        shop.until_right()
        assert [worker["pid"] for worker in settled(data)] == [worker["pid"] for worker in before]
