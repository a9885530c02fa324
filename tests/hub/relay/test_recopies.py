"""What becomes of a branch's edits when its table is copied again."""

import pytest

from crdtsync.hub.store import state
from tests.hub.clock import clock

pytestmark = pytest.mark.long

VISITS = "SELECT code, day FROM visit ORDER BY 1"


def rebuild(erp, columns, values):
    erp.run(
        "BEGIN",
        f"CREATE TABLE new ({columns})",
        f"INSERT INTO new SELECT {values} FROM visit",
        "DROP TABLE visit",
        "ALTER TABLE new RENAME TO visit",
        "COMMIT",
    )


def test_a_delivered_edit_is_not_repeated_after_its_column_is_converted(company):
    firm = company(1, statements=["CREATE TABLE visit (code TEXT PRIMARY KEY, day DATE)"])
    till, codes = firm.tills[1], ("deleted", "edited", "kept")
    till.run(*(f"INSERT INTO visit VALUES ('{code}', '2022-09-10')" for code in codes))
    firm.has(0, VISITS, [(code, "2022-09-10") for code in codes])
    clock.sleep(2)
    firm.cut_off(1)
    till.run("UPDATE visit SET day = '2023-01-01' WHERE code = 'edited'")
    rebuild(firm.erp, "code TEXT PRIMARY KEY, day DATETIME", "code, day || ' 00:00:00'")
    clock.sleep(5)
    rebuild(firm.erp, "code TEXT, day DATETIME, place INT DEFAULT 1, PRIMARY KEY (code, place)", "*, 1")
    firm.erp.run("DELETE FROM visit WHERE code = 'deleted'", "INSERT INTO visit VALUES ('kept', NULL, 2)")
    clock.sleep(5)
    firm.cluster.heal()
    firm.has(1, "SELECT count(*) FROM pragma_table_info('visit') WHERE pk", [(2,)], 120)
    for number in 0, 1:
        firm.has(number, "SELECT date(day) FROM visit WHERE code = 'edited'", [("2023-01-01",)])
        firm.has(number, "SELECT day FROM visit WHERE code = 'kept' AND place = 1", [("2022-09-10 00:00:00",)])
    clock.sleep(5)
    assert not list(firm.store.rows.items(state.DEAD_LETTERS))
