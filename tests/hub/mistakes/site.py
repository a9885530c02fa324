"""Chinook in PostgreSQL (`erp`) and MariaDB (`shop`), the hub between them, and the application on both."""

import time
from contextlib import contextmanager

from tests.cli.running import command
from tests.hub.careless.hub import Hub
from tests.hub.mistakes.application import Application
from tests.hub.mistakes.contents import contents_of
from tests.hub.whole_databases.databases import MariaDB, Postgres

PATIENCE = 180  # s
LOOK_PAUSE = 0.5
MISTAKE_LASTS = 4  # s after the hub has noticed it
ROWS_SHOWN = 4
# Chinook has no cascade, no rows that expire, and no key that is the same in both databases.
ADDITIONS = """
    ALTER TABLE invoice DROP CONSTRAINT invoice_customer_id_fkey,
        ADD FOREIGN KEY (customer_id) REFERENCES customer ON DELETE CASCADE;
    ALTER TABLE invoice_line DROP CONSTRAINT invoice_line_invoice_id_fkey,
        ADD FOREIGN KEY (invoice_id) REFERENCES invoice ON DELETE CASCADE;
    CREATE TABLE visit (token varchar(40) PRIMARY KEY, channel varchar(20) NOT NULL, pages int NOT NULL);
    INSERT INTO visit SELECT 'first-' || n, CASE WHEN n <= 200 THEN 'app' WHEN n <= 400 THEN 'phone' ELSE 'web' END, -n
        FROM generate_series(1, 1000) n;
"""
# A table that the hub does not know.  Only a cascade can reach it.
NOTES = """
    CREATE TABLE note (customer_id int REFERENCES customer ON DELETE CASCADE, text text);
    INSERT INTO note SELECT customer_id, 'About ' || email FROM customer;
"""


class Site:
    def __init__(self, folder, postgres, mariadb, chinook):
        self.postgres, self.mariadb, self.chinook = postgres, mariadb, chinook
        self.erp, self.shop = self.new_postgres("erp"), self.new_mariadb("shop")
        self.erp.run(chinook, ADDITIONS)
        self.databases = {"erp": self.erp, "shop": self.shop}
        self.application = Application(self.databases, contents_of(self.erp))
        self.hub = Hub(folder, self._hub_file(folder / "init.toml"))
        self.erp.run(NOTES)
        self.notes = self.erp.run("SELECT count(*) FROM note")[0][0]
        self.is_sound = False  # whether the last test has left it so

    def _hub_file(self, path):
        """With a limit on latency, a busy machine would fail `status --strict` whatever the hub has noticed."""
        done = command("hub", "init", str(path), "--from", self.erp.url, "--to", self.shop.url, "--two-way")
        assert done.code == 0 and "Left out" not in done.err, done.err
        return path.read_text().replace('\nentity = "*"\n', '\nentity = "*"\nlatency_max = 0\n')

    def new_postgres(self, name):
        Postgres(self.postgres.dsn()).run(f"CREATE DATABASE {name}")
        return Postgres(self.postgres.dsn(name))

    def new_mariadb(self, name):
        MariaDB(self.mariadb.url()).run(f"CREATE DATABASE {name}")
        return MariaDB(self.mariadb.url(name))

    def start(self):
        self.hub.start()
        self.settle(patience=3 * PATIENCE)
        self.application.start()
        self.work(20)

    def close(self):
        self.application.stop()
        self.hub.kill()

    def work(self, transactions):
        """Wait until the application has made so many more."""
        goal = self.application.transactions + transactions
        while self.application.transactions < goal:
            with self.application.paused():  # raises its error
                pass
            time.sleep(0.1)

    # -- the checks

    def differences(self, name):
        """Between a database and the application's ledger, in words."""
        with self.application.paused():
            found, expected = contents_of(self.databases[name]), self.application.expected()
        pairs = [(table, "lacks", expected[table] - found[table]) for table in expected]
        pairs += [(table, "should not have", found[table] - expected[table]) for table in expected]
        return [
            f"{name}.{table} {verb} {rows.total()} rows, such as {list(rows)[:ROWS_SHOWN]}"
            for table, verb, rows in pairs
            if rows
        ]

    def settle(self, answer=None, patience=PATIENCE):
        """Wait until both databases hold exactly what the ledger has, and the status agrees.

        `answer(conflict)` is the side that the operator takes.  Without a side, a question has to lapse by itself.
        """
        deadline = time.monotonic() + patience
        with self.application.paused():
            while True:
                passes, status = self.hub.strict_status()
                for conflict in self.hub.conflicts() if answer and status["open_conflicts"] else ():
                    if side := answer(conflict):
                        self.hub.resolve(conflict, side)
                is_late = time.monotonic() > deadline
                if passes or is_late:
                    differences = [each for name in self.databases for each in self.differences(name)]
                    if passes and not differences:
                        break
                    assert not is_late, "\n".join([*differences, *status["problems"], *status["warnings"]])
                time.sleep(2 * LOOK_PAUSE)
        assert self.erp.run("SELECT count(*) FROM note") == [(self.notes,)]
        assert "Traceback" not in self.hub.log.read_text()

    def await_questions(self, *kinds, number=1):
        """Returns the open conflicts of these kinds, once there are that many."""
        deadline = time.monotonic() + PATIENCE
        while len(found := [each for each in self.hub.conflicts() if each["kind"] in kinds]) < number:
            assert time.monotonic() < deadline, f"The hub does not ask about {kinds}: {self.hub.strict_status()[1]}"
            time.sleep(LOOK_PAUSE)
        return found

    def stays_unhealthy(self, seconds=MISTAKE_LASTS):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            assert not self.hub.strict_status()[0], "`status --strict` passes while the mistake lasts."
            time.sleep(LOOK_PAUSE)

    def has_first_rows(self, table, *names):
        """Those from before the application came, which it never changes."""
        for name in names:
            lost = self.application.first_contents[table] - contents_of(self.databases[name])[table]
            assert not lost, f"{name}.{table} has lost {lost.total()} rows, such as {list(lost)[:ROWS_SHOWN]}"

    @contextmanager
    def asking_nothing(self):
        """Not even in a conflict that lapses again."""
        before = {each["id"] for each in self.hub.conflicts("all")}
        yield
        self.work(10)
        self.settle()
        new = [each for each in self.hub.conflicts("all") if each["id"] not in before]
        assert not new, f"The hub has {len(new)} new conflicts, such as {new[0]}"

    @contextmanager
    def wrong_file(self, text):
        """The hub runs with it, and then with the right one again."""
        assert text != self.hub.file.read_text()
        right = self.hub.restart_with(text)
        yield
        self.hub.restart_with(right)
