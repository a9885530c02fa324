"""What the hub needs of a server and of a table in order to read their changes.  Each obstacle says what to do."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connectors.mysql import horizon, services
from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.spec import Flow

SETTINGS = {"binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_metadata": "FULL"}
REPLICATING = "SHOW GLOBAL STATUS LIKE 'Slaves_running'"
RETENTION_MIN = 86_400  # s
OLD_FORMAT = "/* mariadb-5.3 */"
GTID_MODES = ("OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON")  # a running server takes one step at a time


def server_obstacles(reader: Reader) -> Iterator[str]:
    db, is_mariadb = reader.db, reader.db.server.is_mariadb
    reader.expect([REPLICATING] if is_mariadb else [])
    names = ["log_bin", *SETTINGS, "log_slave_updates" if is_mariadb else "gtid_mode"]
    (row,) = reader.rows(f"SELECT {', '.join(f'@@global.{name}' for name in names)}")
    found = dict(zip(names, row, strict=True))
    if not found["log_bin"]:
        lines = ", ".join(["log_bin = binlog", *(f"{name} = {value}" for name, value in SETTINGS.items())])
        own_server = f"Put these under [mysqld] in the server's option file, and restart it: {lines}"
        yield f"The binary log is off. {service.logging if (service := services.service_of(db)) else own_server}"
        return
    for name, value in SETTINGS.items():
        if found[name] != value:
            sessions = "" if name == "binlog_row_metadata" else " Sessions that are open keep the old value."
            yield f"{name} is {found[name]}.{sessions} {services.how_to_set(db, (name, value))}"
    if is_mariadb and not found["log_slave_updates"] and any(int(count) for _, count in reader.rows(REPLICATING)):
        yield "The server does not log what it replicates. Use its primary, or restart it with log_slave_updates."
    if (mode := found.get("gtid_mode", "ON")) != "ON":
        steps = [("gtid_mode", step) for step in GTID_MODES[GTID_MODES.index(mode) + 1 :]]
        advice = services.how_to_set(db, ("enforce_gtid_consistency", "ON"), *steps)
        replicas = "If the server has replicas, take each step on all of them before the next."
        yield f"gtid_mode is {mode}. {replicas} {advice}"


def short_retention(db: Database, user: str) -> str:
    """A warning if the server keeps its log for less than a day.  `user` is the present one, in SQL."""
    service, gap = services.service_of(db), "A longer stop of the hub is a gap."
    if service is not None and service.is_amazon:
        hours = services.amazon_retention(db)
        fix = f"As the master user, run: CALL mysql.rds_set_configuration('{services.AMAZON_RETENTION}', 168);"
        if hours is None:
            return (
                "Amazon removes the log early unless it is told otherwise, and this user may not see whether it is. "
                f"{fix} GRANT EXECUTE ON PROCEDURE mysql.rds_show_configuration TO {user};"
            )
        return f"Amazon keeps the log for {hours} hours. {gap} {fix}" if hours * 3600 < RETENTION_MIN else ""
    for name, seconds in db.query("SHOW GLOBAL VARIABLES LIKE 'binlog_expire_logs_seconds'"):
        if 0 < int(seconds) < RETENTION_MIN:
            return (
                f"The server keeps its log for {seconds} s. {gap} {services.how_to_set(db, (name, 7 * RETENTION_MIN))}"
            )
    return ""


def filter_obstacle(database: str, status: horizon.LogStatus) -> str:
    if status.only and database not in status.only.split(","):
        return f"The binary log leaves out {database}. Add binlog_do_db = {database} to the server's options."
    if not status.only and database in status.ignored.split(","):
        return f"The binary log leaves out {database}. Remove it from binlog_ignore_db in the server's options."
    return ""


def table_obstacle(table: Relation, status: horizon.LogStatus) -> str:
    database, name = table.full_name
    if table.kind == "SYSTEM VERSIONED":
        return f"The table {name} is system-versioned, so its log has past rows as well. Read a table that is not."
    if any(column.declared.endswith(OLD_FORMAT) for column in table.columns.values()):
        fix = f"SET GLOBAL mysql56_temporal_format = ON; ALTER TABLE {table.sql} FORCE;"
        return f"The table {name} stores times in an old format, which the log does not describe. Run: {fix}"
    return filter_obstacle(database, status)


def engine_obstacle(table: Relation, flow: Flow, *, numbers_rows: bool = False) -> str:
    """Return the obstacle if the flow's writes cannot safely be repeated, and the table has no transactions."""
    if table.has_transactions or not (numbers_rows or flow.options.mode == "history"):
        return ""
    remedy = 'Remove ids = "local" from its entity, or run' if numbers_rows else "Run"
    return (
        f"The table {table.name} uses {table.engine}, which has no transactions, so a write that is repeated could add "
        f"a second row. {remedy}: ALTER TABLE {table.sql} ENGINE = InnoDB;"
    )
