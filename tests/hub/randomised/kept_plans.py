"""Plans that have found faults on real servers, and have no test of their own.

They are written out, so that they stay as they are when `plan.py` or `setups.py` changes.  The seed and a step's number
decide its statements.  So before an event comes to draw differently, turn the plans that have it into plain tests.
"""

from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE, Setup


def _plan(seed, kinds, events, **features):
    return Plan.with_events(seed, Setup(kinds, has_long_values=True, is_busy=True, **features), events.split())


KEPT_PLANS = [
    # A lost log has once doubled rows of a table without a key, in both databases.
    _plan(
        206_617,
        (MARIADB, MARIADB),
        "create_table create_table fill create_contended_tables start_hub agree work kill_hub work lose_logs "
        "start_hub work start_hub agree work",
        has_incidents=True,
    ),
    _plan(
        257,
        (MARIADB, SQLITE, MARIADB),
        "create_tables_for_migrations write start_hub agree write_in_source convert_values write rename_table write "
        "write_steadily answer_to_keep agree kill_hub write rename_column write drop_not_null write start_hub "
        "write_steadily answer_to_keep agree write write write",
        migrates=True,
        asks_about_drops=True,
    ),
    # A table that had left the file lost the increment of its interleaved ids.
    _plan(
        329,
        (MARIADB, POSTGRES),
        "create_table create_table create_table create_table fill write load start_hub write write add_table write "
        "write_steadily write_steadily write_steadily write_steadily write_steadily write_steadily agree write write "
        "write write write agree write write add_table write write_steadily write_steadily write_steadily "
        "write_steadily write_steadily write_steadily remove_table_and_add_it_again write write agree write write "
        "write",
        changes_file=True,
        is_interleaved=True,
    ),
    # After a kill, a repeated creation replaced the value that a trigger had computed.
    _plan(
        1002,
        (SQLITE, POSTGRES),
        "create_table create_table create_table fill write start_hub write write write agree write write write write "
        "write agree write write write write write agree write write restart_server write write_steadily write agree "
        "write write kill_and_start_hub write write_steadily write agree write write write",
    ),
    # A row with a reverted counter was taken for a new one.
    _plan(
        200_010,
        (MARIADB, POSTGRES),
        "create_table create_table fill create_contended_tables start_hub agree back_up_database work "
        "restore_database start_hub agree back_up_database work restore_database start_hub agree work",
        has_incidents=True,
    ),
    _plan(
        300_001,
        (POSTGRES, POSTGRES),
        "create_tables_for_migrations write start_hub agree write_in_source drop_unique_index "
        "write_steadily_in_source write_in_source add_id_column write_steadily_in_source write_in_source "
        "rename_enum_value write_steadily write write_steadily agree write write write",
        reshapes=True,
    ),
    _plan(
        300_017,
        (MARIADB, POSTGRES),
        "create_tables_for_migrations write start_hub agree write_in_source add_id_column write_steadily_in_source "
        "write_in_source remove_enum_value write_steadily write add_enum_value write add_column write write_steadily "
        "agree write write write",
        reshapes=True,
    ),
    _plan(
        300_106,
        (MARIADB, MARIADB),
        "create_tables_for_migrations write start_hub agree write_in_source drop_partition write write_steadily agree "
        "kill_hub write_in_source add_column write_in_source add_enum_value write_in_source rename_enum_value write "
        "start_hub write_steadily agree write write write",
        reshapes=True,
    ),
    _plan(
        300_110,
        (SQLITE, SQLITE),
        "create_tables_for_migrations write start_hub agree write_in_source add_id_column write_steadily write "
        "write_steadily agree write_in_source truncate_table write_in_source add_column write_in_source "
        "alter_table_with_unique_index write_steadily write write_steadily agree write write write",
        reshapes=True,
    ),
    _plan(
        300_115,
        (POSTGRES, SQLITE),
        "create_tables_for_migrations write start_hub agree write_in_source drop_unique_index write write_steadily "
        "agree kill_hub write_in_source add_column write_in_source rename_enum_value write_in_source truncate_table "
        "write start_hub write_steadily agree write write write",
        reshapes=True,
        is_two_way=False,
        starts_two_way=False,
    ),
    _plan(
        300_117,
        (MARIADB, MARIADB),
        "create_tables_for_migrations write start_hub agree write_in_source add_column write_in_source "
        "remove_enum_value write_in_source add_unique_index write attach_partition write_steadily write "
        "write_steadily agree write write write",
        reshapes=True,
    ),
    # This is a restored hub with subsets on servers.
    _plan(
        500_200,
        (SQLITE, MARIADB, POSTGRES),
        "create_divided_tables start_hub agree start_readers trade cut_line trade rename_dividing_column move_clients "
        "kill_and_start_hub trade mend_lines trade trade agree trade restart_server trade trade move_clients trade "
        "agree write back_up_hub move_clients agree restore_hub agree move_clients",
        has_subsets=True,
        has_outages=True,
    ),
]
