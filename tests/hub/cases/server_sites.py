"""The sites whose databases are on PostgreSQL or MariaDB.  Each database has its site's name."""

import psycopg2
import pymysql

from tests.hub.cases.sites import Site
from tests.hub.servers import mysql, postgres
from tests.system.integration.waiting import until

READING_SECONDS = 60.0


class ServerSite(Site):
    """It creates an empty database on a running server."""

    CHANGED_TABLE = ()  # the errors of a query whose table the hub has just migrated
    SCHEMA = ""  # the function that names the schema of the tables

    def __init__(self, name, setting, server, url):
        super().__init__(name, setting)
        self._server, self.url = server, url
        server.create_database(name)

    def drop(self):
        self.close()
        self._server.drop_database(self.name)

    def table_names(self):
        query = f"SELECT table_name AS name FROM information_schema.tables WHERE table_schema = {self.SCHEMA}"
        return {row["name"] for row in self.run(query)}

    def column_names(self, table):
        where = f"table_schema = {self.SCHEMA} AND table_name = '{table}'"
        return {
            row["name"] for row in self.run(f"SELECT column_name AS name FROM information_schema.columns WHERE {where}")
        }

    def back_up(self):
        return self._server.dump(self.name)

    def restore(self, backup):
        self.close()
        self._server.load(self.name, backup)

    def rows(self):
        found = []

        def is_read():
            try:
                found.append(self._read_rows())
            except self.CHANGED_TABLE:
                return False
            return True

        until(is_read, READING_SECONDS)
        return found[0]


class PostgresSite(ServerSite):
    REFUSALS, CHANGED_TABLE = (psycopg2.IntegrityError,), (psycopg2.errors.UndefinedTable,)
    SCHEMA = "current_schema()"

    def __init__(self, name, setting, server):
        super().__init__(name, setting, server, server.dsn(name))

    def connect(self):
        connection = psycopg2.connect(self.url)
        connection.autocommit = True
        return connection

    def remove_log(self):
        postgres.drop_slots(self.url)

    def end_log_readers(self):
        slots = "pg_replication_slots WHERE database = current_database()"
        self.run(f"SELECT pg_terminate_backend(active_pid, {READING_SECONDS * 1000:.0f}) FROM {slots}")


class MariaDBSite(ServerSite):
    """It needs a server of its own, since all databases of a server share one log and one way to generate ids."""

    REFUSALS, CHANGED_TABLE = (pymysql.IntegrityError,), (pymysql.ProgrammingError,)
    SCHEMA = "DATABASE()"
    ID_STEP = 10

    def __init__(self, name, setting, server):
        super().__init__(name, setting, server, server.url(name))
        step, offset = (self.ID_STEP, setting.sites.index(name) + 1) if setting.key == "interleaved" else (1, 1)
        mysql.execute(
            self.url, f"SET GLOBAL auto_increment_increment = {step}, GLOBAL auto_increment_offset = {offset}"
        )

    def connect(self):
        return mysql.connect(self.url)

    def on_conflict(self):
        return "ON DUPLICATE KEY UPDATE"

    def remove_log(self):
        mysql.purge_log(self.url)

    def end_log_readers(self):
        mysql.end_log_readers(self.url)
