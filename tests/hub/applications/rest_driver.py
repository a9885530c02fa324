"""Writes to a REST API and to PostgreSQL while the hub between them is killed again and again, and compares the two.

A record is a dict with a `code`, which is unique and never changes, a `name`, which only the API edits, and a `note`,
which only the database edits.  Both create and delete records.  Neither side should enforce that codes are unique, so
that a doubled record shows.

    survive_kills(tmp_path, hub_file, api, Table(postgres_dsn))

`api` is like `Table`, but talks to the API as its other users do.  The hub file has to verify the API's flow every few
seconds, since only that finds a deletion.
"""

import itertools
import json
import os
import random
import subprocess
import sys
import time

import crdtsync
from crdtsync.hub.operations.check import check
from crdtsync.hub.store import state
from tests.cli.running import call
from tests.hub.servers.postgres import execute
from tests.lengths import KILLS
from tests.system.integration.waiting import until

FIELDS = ("code", "name", "note")
LINES_MAX = 40
PATIENCE = 240  # seconds, for each wait


class Table:
    """The database's side, which is the table `customers`."""

    def __init__(self, dsn):
        self.dsn = dsn
        self._run("CREATE TABLE customers (id serial PRIMARY KEY, code text, name text, note text)")

    def _run(self, statement, *values):
        return execute(self.dsn, statement, values or None)

    def key_by_code(self):
        """For a file with key = "code"."""
        self._run("ALTER TABLE customers DROP id, ADD PRIMARY KEY (code)")

    def records(self):
        """All of them.  They may have further keys, such as an id, for `update` and `delete`."""
        return [dict(zip(FIELDS, row, strict=True)) for row in self._run("SELECT code, name, note FROM customers")]

    def create(self, values):
        self._run("INSERT INTO customers (code, name, note) VALUES (%s, %s, %s)", *(values[name] for name in FIELDS))

    def update(self, record, field, value):
        self._run(f"UPDATE customers SET {field} = %s WHERE code = %s", value, record["code"])

    def delete(self, record):
        self._run("DELETE FROM customers WHERE code = %s", record["code"])


class HubProcess:
    def __init__(self, folder, text, environment):
        self.folder, self.process, self.log = folder, None, folder / "hub.log"
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("CRDTSYNC_")}
        self.environment, self.file = inherited | environment, folder / "hub.toml"
        self.file.write_text(text)

    def start(self):
        command = [sys.executable, "-m", "crdtsync", "start", self.folder / "node", "--hub", self.file]
        command += ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--serve", "", "--metrics", ""]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def replay_unanswered_creations(self):
        """A kill just before a creation's request looks like one during it, so the hub asks.

        If the answer takes long, the hub also gives up on the records that refer to that one.
        """
        node = ["--node", str(self.folder / "node")]
        listed = call("hub", "dlq", "list", "--output", "ndjson", *node).out.splitlines()
        reasons = ("answer to this record's creation was lost", "does not have. Deliver that first")
        if ids := [json.loads(each)["id"] for each in listed if any(reason in each for reason in reasons)]:
            call("hub", "dlq", "replay", *ids, *node)

    def wait(self, find_missing, pause):
        """Until the function returns nothing."""

        def details():
            return f"{find_missing()}\n{self.log.read_text()[-6000:]}"

        def is_complete():
            missing = find_missing()
            assert not missing or self.process.poll() is None, details()
            return not missing

        until(is_complete, PATIENCE, every=pause, what=details)


class Traffic:
    """Changes both sides, and keeps the records as they should end up."""

    def __init__(self, api, database, seed):
        self.api, self.database, self.random = api, database, random.Random(seed)
        self.expected, self.numbers = {}, itertools.count(1)

    def create(self, side):
        number = next(self.numbers)
        code = f"{'A' if side is self.api else 'D'}{number:04}"
        self.expected[code] = {"code": code, "name": f"Zoë & {number}", "note": f'"{number}" + 100%'}
        side.create(dict(self.expected[code]))
        return code

    def change(self):
        """Returns the codes of the database's new records."""
        in_api, in_database = (self._living(side) for side in (self.api, self.database))
        for side, records, field in ((self.api, in_api, "name"), (self.database, in_database, "note")):
            for record in self.random.sample(records, min(3, len(records))):
                value = self.expected[record["code"]][field] = f"{field} {next(self.numbers)}"
                side.update(record, field, value)
        # A copy that the API deletes before the hub has heard of it cannot be told from one that never arrived.
        names = {each["code"]: each["name"] for each in in_database}
        known = [each for each in in_api if each["code"][0] == "A" or names.get(each["code"], "").startswith("name")]
        side, records = self.random.choice([(self.api, known), (self.database, in_database)])
        for record in self.random.sample(records, min(1, len(records))):
            del self.expected[record["code"]]
            side.delete(record)
        self.create(self.api)
        return [self.create(self.database) for _ in range(3)]

    def _living(self, side):
        return sorted((each for each in side.records() if each["code"] in self.expected), key=lambda r: r["code"])

    def differences(self):
        expected, found = sorted(tuple(each[name] for name in FIELDS) for each in self.expected.values()), []
        for label, side in (("the API", self.api), ("the database", self.database)):
            rows = [tuple(each[name] for name in FIELDS) for each in side.records()]
            found += [f"{label} has {row} {rows.count(row)} times" for row in expected if rows.count(row) != 1]
            found += [f"{label} should not have {row}" for row in rows if row not in expected]
        return found


def survive_kills(
    folder, text, api, database, *, kills=KILLS, environment=None, seed=0, after_kill=lambda number: None
):
    """Returns the hub's log.  Each kill comes while the hub is creating records in the API."""
    assert len(text.strip().splitlines()) <= LINES_MAX
    hub, traffic = HubProcess(folder, text, environment or {}), Traffic(api, database, seed)
    for side in (api, database) * 12:
        traffic.create(side)
    assert [each for each in check(hub.file, environment=hub.environment) if each["level"] == "error"] == []
    try:
        hub.start()
        hub.wait(traffic.differences, 0.5)
        for number in range(kills):
            awaited = traffic.random.choice(traffic.change())
            hub.wait(lambda code=awaited: {code} - {each["code"] for each in api.records()}, 0.1)
            for _ in range(3):
                traffic.create(database)
            time.sleep(traffic.random.uniform(0, 0.25))
            hub.kill()
            after_kill(number)
            hub.start()
        marker = traffic.create(database)  # so that the hub has the node open before a command asks it
        hub.wait(lambda: {marker} - {each["code"] for each in api.records()}, 0.1)
        hub.wait(lambda: hub.replay_unanswered_creations() or traffic.differences(), 0.5)
        for _ in range(2):  # whatever was still under way comes before these
            traffic.create(api)
            traffic.create(database)
            hub.wait(traffic.differences, 0.5)
    finally:
        hub.kill()
    with crdtsync.open(folder / "node") as node:
        assert not [*node.keys(state.DEAD_LETTERS), *node.keys(state.OPEN_CONFLICTS)], hub.log.read_text()[-6000:]
    return hub.log.read_text()
