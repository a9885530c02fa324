"""Random changes of the file between random writes, of which some are pending and some are made during the stop.

Until the hub has caught up, only one database writes each row.  So the right result does not depend on timing.
"""

import random
from typing import NamedTuple

import pytest

from tests.hub.clock import clock
from tests.hub.continuity.sites import TABLES, contents, customer, delete, ids, invoice, update, visit
from tests.hub.whole_databases.databases import run_despite_deadlocks
from tests.lengths import long_share

CHANGES = 4
SEEDS = range(100)
KINDS = (
    *("sqlite sqlite", "sqlite sqlite sqlite", "postgres postgres sqlite", "postgres postgres", "mariadb mariadb"),
    *("sqlite postgres mariadb", "postgres mariadb postgres"),
)


class File(NamedTuple):
    targets: list
    two_way: bool
    tables: list


class Application:
    """It knows which rows all databases must have in the end."""

    def __init__(self, sites, dice):
        self.sites, self.dice, self.count = sites, dice, 0
        self.rows = {table: contents(sites.source, table) for table in TABLES}
        self.owners = {row[0]: sites.source for rows in self.rows.values() for row in rows}
        self.ids = {}

    def share(self, databases):
        """Call it once all have caught up."""
        self.owners = {name: self.dice.choice(databases) for name in self.owners}

    def write(self, databases, count):
        for _ in range(count):
            database, table = self.dice.choice(databases), self.dice.choice(list(TABLES))
            present = {row[0] for row in contents(database, table)}
            rows = self.rows[table][1:]  # the hub would ask about a table that was emptied while it was left out
            own = [row for row in rows if self.owners[row[0]] is database and row[0] in present]
            self.count += 1
            action = self.dice.choice(["insert", "update", "delete"]) if own else "insert"
            if action == "insert" or (action, table) == ("delete", "customer"):
                self.insert(database, table)
            elif action == "delete" or table == "visit":
                name = self.dice.choice(own)[0]
                run_despite_deadlocks(database, delete(table, name))
                self.rows[table] = [row for row in self.rows[table] if row[0] != name]
            else:
                self._update(database, table, self.dice.choice(own))

    def insert(self, database, table):
        self.count += 1
        name, parent = f"row{self.count}", self.dice.choice(sorted(ids(database)))
        statement, row = {
            "customer": (customer(name, name), (name, name)),
            "invoice": (invoice(name, parent, self.count), (name, self.count, parent)),
            "visit": (visit(name, parent), (name, parent)),
            "colour": (f"INSERT INTO colour VALUES ('{name}', 0)", (name, 0)),
        }[table]
        run_despite_deadlocks(database, statement)
        self.rows[table].append(row)
        self.owners[name] = database

    def _update(self, database, table, row):
        column = {"customer": "city", "invoice": "total", "colour": "shade"}[table]
        value = f"city{self.count}" if table == "customer" else self.count
        run_despite_deadlocks(database, update(table, row[0], **{column: value}))
        self.rows[table][self.rows[table].index(row)] = (row[0], value, *row[2:])

    def check_ids(self):
        for place, database in enumerate(self.sites):
            for name, id in (ids(database) | ids(database, "invoice")).items():
                assert self.ids.setdefault((place, name), id) == id, name


class Schedule:
    def __init__(self, sites, seed):
        self.sites, self.dice, self.source = sites, random.Random(seed), sites.source
        self.application = Application(sites, self.dice)
        self.file = File(sites.all[1:2], self.dice.random() < 0.3, list(TABLES))
        self.writers = [self.source, *self.file.targets] if self.file.two_way else [self.source]
        self.copies = [] if self.file.two_way else list(self.file.targets)

    def play(self):
        self.sites.start(*self.file.targets, two_way=self.file.two_way)
        self.sites.settle(*self.file.targets)
        for _ in range(CHANGES):
            self._change_to(self._next_file())
        self._change_to(File(self.sites.all[1:], True, list(TABLES)))

    def _is_whole(self):
        return self.file.targets == self.sites.all[1:] and self.file.tables == list(TABLES)

    def _next_file(self):
        """A database becomes a copy only when the hub has passed all its changes on."""
        dice, targets = self.dice, self.sites.all[1:]
        two_way = dice.random() < 0.5 or (len(self.writers) > 1 and not self._is_whole())
        tables = dice.choice([list(TABLES), list(TABLES), ["customer", "colour"]])
        return File(dice.choice([targets, targets, targets[:1], targets[-1:]]), two_way, tables)

    def _change_to(self, file):
        sites, application, dice = self.sites, self.application, self.dice
        print([sites.all.index(each) for each in file.targets], file.two_way, file.tables)
        self.writers = self.writers if file.two_way else [self.source]
        application.write(self.writers, 6)
        clock.sleep(dice.choice([0, 0.02, 0.1, 1]))
        if dice.random() < 0.5:
            with sites.undelivered():
                application.write(self.writers, 6)
        if dice.random() < 0.6:  # otherwise the file is reloaded
            sites.stop()
        application.write(self.writers, 6)
        for copy in (each for each in self.copies if file.two_way and each in file.targets):
            table = dice.choice(file.tables)
            application.insert(copy, "customer" if contents(copy, table) is None else table)
        sites.reload_or_run(sites.text(*file.targets, two_way=file.two_way, tables=file.tables))
        self.file, self.copies = file, [] if file.two_way else file.targets
        for _ in range(3):
            application.write(self.writers, 2)
            clock.sleep(dice.choice([0, 0.02, 0.2]))
        self._check()

    def _check(self):
        sites, application = self.sites, self.application
        sites.rest()
        if self._is_whole():
            sites.have(sites.all, **application.rows)
            sites.rest()
            self.writers = sites.all if self.file.two_way else [self.source]
            application.share(self.writers)
        else:
            sites.settle(*self.file.targets, tables=self.file.tables)
        application.check_ids()


@pytest.mark.long
@pytest.mark.parametrize("seed", long_share(SEEDS, at_least=1))
def test_every_row_ends_once_in_each_database(sites, seed):
    Schedule(sites(*KINDS[seed % len(KINDS)].split()), seed).play()
