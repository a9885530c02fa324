"""The statements with which `Reader` asks the catalogue."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from crdtsync.hub.connectors.mysql.database import quote, text_literal
from crdtsync.hub.kit.batching import chunks, grouped

Name = tuple[str, str]  # of a database and an object in it

TABLES_AT_ONCE = 500  # in one statement, which has a time limit

# These are about the server.
USER, GRANTS = "SELECT CURRENT_USER()", "SHOW GRANTS"
COUNTERS = (
    "SHOW GLOBAL STATUS WHERE variable_name RLIKE '^Com_(alter_|create_|drop_|rename_|grant|revoke)' AND value != '0'"
)
ROUTINES = """
    SELECT routine_schema, routine_name, routine_type FROM information_schema.routines
    WHERE routine_schema != 'sys' ORDER BY lower(routine_type), routine_name
"""
# It shows the tables on which the user has any privilege.  MariaDB opens each, so its own are left out.
REFERRERS = """
    SELECT DISTINCT referenced_table_schema, referenced_table_name, table_schema, table_name
    FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL
        AND table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
"""

# These are for `within`.
KINDS = "SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = {database}"
EVENTS = "SELECT event_name FROM information_schema.events WHERE event_schema = {database} ORDER BY 1"
SEQUENCES = """
    SELECT table_name, create_time FROM information_schema.tables
    WHERE table_schema = {database} AND table_type = 'SEQUENCE'
"""
SEQUENCE_USES = """
    SELECT table_name, column_name, column_default FROM information_schema.columns
    WHERE table_schema = {database} AND column_default LIKE '%nextval(%'
"""
STAMPED_COLUMNS = """
    SELECT table_name, column_name FROM information_schema.columns
    WHERE table_schema = {database} AND lower(extra) LIKE '%on update%'
"""
WITHOUT_TRANSACTIONS = """
    SELECT 1 FROM information_schema.tables t JOIN information_schema.engines e ON e.engine = t.engine
    WHERE table_schema = {database} AND e.transactions = 'NO' LIMIT 1
"""
PROGRAM_CHECKSUMS = """
    SELECT count(*) n, sum(crc32(concat_ws(' ', trigger_name, event_object_table, created, action_statement))) crc
    FROM information_schema.triggers WHERE event_object_schema = {database} UNION ALL
    SELECT count(*), sum(crc32(concat_ws(' ', routine_name, last_altered, routine_definition)))
    FROM information_schema.routines WHERE routine_schema = {database}
"""

# These are for `about`.
PRESENT = "SELECT table_schema, table_name FROM information_schema.tables WHERE {tables}"
STATUS = """
    SELECT table_schema, table_name, create_time, table_rows, greatest(auto_increment, 1) - 1 last_id
    FROM information_schema.tables WHERE {tables}
"""
ENGINE = """
    SELECT table_schema, table_name, table_type, t.engine, e.transactions = 'YES'
    FROM information_schema.tables t LEFT JOIN information_schema.engines e ON e.engine = t.engine WHERE {tables}
"""
COLUMNS = """
    SELECT table_schema, table_name, column_name, data_type, column_type, is_nullable = 'YES', column_default, extra,
        character_set_name, collation_name, character_maximum_length, numeric_precision,
        coalesce(numeric_scale, datetime_precision), column_comment, privileges
    FROM information_schema.columns WHERE {tables} ORDER BY ordinal_position
"""
INDEXES = """
    SELECT table_schema, table_name, index_name, non_unique = 0, column_name, sub_part IS NULL AND index_type = 'BTREE'
    FROM information_schema.statistics WHERE {tables} ORDER BY index_name != 'PRIMARY', index_name, seq_in_index
"""


def qualified(name: Name) -> str:
    return ".".join(map(quote, name))


def within(query: str, database: str) -> str:
    return query.format(database=text_literal(database))


def about(query: str, names: Iterable[Name]) -> Iterator[str]:
    """Yield the statements for some tables.  Each names one database, or MariaDB would look into all."""
    for database, own in grouped(names, lambda name: name[0]).items():
        for some in chunks((text_literal(table) for _, table in own), TABLES_AT_ONCE):
            among = f"= {some[0]}" if len(some) == 1 else f"IN ({','.join(some)})"
            yield query.format(tables=f"table_schema = {text_literal(database)} AND table_name {among}")


def triggers(database: str, table: str = "") -> str:
    only = f"AND event_object_table = {text_literal(table)}" if table else ""
    return f"""
        SELECT trigger_name, event_object_table, action_timing, event_manipulation, definer, action_statement
        FROM information_schema.triggers WHERE event_object_schema = {text_literal(database)} {only}
        ORDER BY event_object_table, action_order, trigger_name
    """


def tablespaces(names: Iterable[Name], *, is_mariadb: bool) -> str:
    """Return the statement for those of some tables and their partitions.  Its rows begin with `database/table`."""
    view, table = "innodb_sys_tables" if is_mariadb else "innodb_tables", "substring_index(name, '#', 1)"
    listed = ",".join(text_literal("/".join(name)) for name in names)
    return f"SELECT {table}, table_id, space FROM information_schema.{view} WHERE {table} IN ({listed}) ORDER BY 2"


def counter(name: Name) -> str:
    """Return an expression for `Status.last_id`.  It is null unless the counter keeps all ids that an insert draws."""
    table = f"table_schema = {text_literal(name[0])} AND table_name = {text_literal(name[1])}"
    keeps_ids = "engine = 'InnoDB' AND create_options NOT LIKE '%partitioned%'"
    last = "CAST(greatest(coalesce(auto_increment, 1), 1) AS DECIMAL(20)) - 1"
    return f"(SELECT {last} FROM information_schema.tables WHERE {table} AND {keeps_ids})"


def allows_trial(name: Name, column: str) -> str:
    """Return the condition under which an insert that is rolled back draws ids for a column, and does nothing else.

    In the lock mode 0, a statement draws its ids one by one.  A trigger may choose the id itself, or write to a table
    without transactions.
    """
    table = f"event_object_schema = {text_literal(name[0])} AND event_object_table = {text_literal(name[1])}"
    pattern = text_literal(rf"(?i)\bnew`?\s*\.\s*[`\"]?{re.escape(column)}\b")
    sets_id = f"(action_timing = 'BEFORE' AND action_statement RLIKE {pattern}) IS TRUE"
    found = f"SELECT max({sets_id}) FROM information_schema.triggers WHERE {table} AND event_manipulation = 'INSERT'"
    is_undone = f"NOT EXISTS ({within(WITHOUT_TRANSACTIONS, name[0])})"
    return f"(@@innodb_autoinc_lock_mode > 0 AND CASE ({found}) WHEN 1 THEN 0 WHEN 0 THEN {is_undone} ELSE 1 END)"


def stamp(name: Name) -> str:
    """Return an expression that changes with a table's engine, columns or key, for `at_once/`."""
    table = f"table_schema = {text_literal(name[0])} AND table_name = {text_literal(name[1])}"
    column = "concat_ws(' ', column_name, column_type, is_nullable, column_key, extra, collation_name, column_comment)"
    columns = f"SELECT sum(crc32({column})) FROM information_schema.columns WHERE {table}"
    return f"concat_ws(' ', (SELECT engine FROM information_schema.tables WHERE {table}), ({columns}))"
