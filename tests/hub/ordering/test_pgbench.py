"""While pgbench runs on a source, every read of its copy finds the same sum in the accounts, tellers and branches."""

import subprocess
import threading
import time
from contextlib import ExitStack, closing

import psycopg2
import pytest

from crdtsync.devtools.bench.adapters.hubs import HubProcess
from crdtsync.hub.operations import actions, description
from tests.system.integration.waiting import until

KEYS = {"accounts": "aid", "tellers": "tid", "branches": "bid"}
SUMS = "SELECT " + ", ".join(f"(SELECT sum({key[0]}balance) FROM pgbench_{table})" for table, key in KEYS.items())
SECONDS = 300


def hub_file(source, target):
    text = f"hub.failover_after = 1\nsystems.bank = {source.settings}\nsystems.copy = {target.settings}\n"
    text += "".join(f"entities.{table} = {{}}\n" for table in KEYS)
    for table, key in KEYS.items():
        for system, direction in ("bank", "in"), ("copy", "out"):
            text += f"""
                [[flows]]
                name = "{system}.{table}"
                system = "{system}"
                entity = "{table}"
                direction = "{direction}"
                resource = "pgbench_{table}"
                key = "{key}"
            """
    return text


class Reader(threading.Thread):
    def __init__(self, dsn):
        super().__init__()
        self.dsn, self.sums, self.stopping = dsn, set(), threading.Event()

    def run(self):
        with closing(psycopg2.connect(self.dsn)) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            while not self.stopping.wait(0.02):
                cursor.execute(SUMS)
                self.sums.add(cursor.fetchone())

    def await_changes(self, count):
        wanted = len(self.sums) + count
        until(lambda: len(self.sums) >= wanted, SECONDS)

    def close(self):
        self.stopping.set()
        self.join()


@pytest.mark.long
def test_the_sums_of_a_copy_agree_at_every_read(database, tmp_path):
    source, target = database("postgres"), database("postgres")
    pgbench, text = source.server.bin / "pgbench", hub_file(source, target)
    subprocess.run([pgbench, "-i", "--foreign-keys", source.dsn], check=True, capture_output=True)
    subprocess.run([pgbench, "-i", "-I", "dtpf", target.dsn], check=True, capture_output=True)
    with ExitStack() as stack:
        hub = stack.enter_context(closing(HubProcess(tmp_path, text)))
        hub.wait_until_idle()
        until(lambda: target.rows("SELECT count(*) FROM pgbench_accounts") == [(100_000,)], SECONDS)
        reader = stack.enter_context(closing(Reader(target.dsn)))
        reader.start()
        load = stack.enter_context(subprocess.Popen([pgbench, "-n", "-c", "4", "-T", "3600", source.dsn]))
        stack.callback(load.kill)
        for _ in range(2):
            reader.await_changes(10)
            hub.close()  # kill -9
            time.sleep(1)
            hub = stack.enter_context(closing(HubProcess(tmp_path, text)))
        reader.await_changes(5)
        store = description.find(hub.client)
        for _ in range(5):  # as the repairs of a verification do
            actions.deliver_again(store, "copy.branches", ["1"])
            actions.deliver_again(store, "copy.accounts", [str(number) for number in range(1, 500)])
            reader.await_changes(2)
        load.kill()
        queries = [
            f"SELECT md5(string_agg(t::text, '' ORDER BY {key})) FROM pgbench_{name} t" for name, key in KEYS.items()
        ]
        until(lambda: source.rows(SUMS) == target.rows(SUMS), SECONDS)
        until(lambda: all(source.rows(query) == target.rows(query) for query in queries), SECONDS)
        assert hub.status()["dead_letters"] == 0
    assert [sums for sums in reader.sums if len(set(sums)) > 1] == []
