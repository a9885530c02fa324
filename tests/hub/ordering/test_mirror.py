"""What a mirror does beside the copy's own rows and columns, and when a copy begins or ceases to be one."""

import pytest

from crdtsync.devtools.hub_sim.systems.database_connector import DatabaseConnector
from crdtsync.hub import Unavailable
from crdtsync.hub.stages.outbound.ordered import finder, window
from crdtsync.hub.store import state
from tests.hub.losses.site import flow, rows

DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
TABLES = {
    "heads": "id text PRIMARY KEY, code text NOT NULL UNIQUE",
    "lines": f"id text PRIMARY KEY, head text REFERENCES heads {DEFERRED}",
}
ROWS = "INSERT INTO heads VALUES ('A', 'a'), ('B', 'b'); INSERT INTO lines VALUES ('1', 'A'), ('2', 'B')"
RENAME = "UPDATE heads SET id = 'Z' WHERE id = 'A'; UPDATE lines SET head = 'Z' WHERE head = 'A'"
SWAP = ";".join(f"UPDATE heads SET id = '{new}' WHERE id = '{old}'" for old, new in ("AT", "BA", "TB"))
NEW_A = "; INSERT INTO heads VALUES ('A', 'new')"
LATER = {
    "a new key": "UPDATE heads SET id = 'N' WHERE id = 'A'",
    "a reused key": "DELETE FROM heads WHERE id = 'B'; UPDATE heads SET id = 'B' WHERE id = 'C'",
}
SWAPPED = [("A", "b", "own b"), ("B", "a", "own a")]
ARRIVALS = {
    "inserted": "INSERT INTO heads VALUES ('Z', 'new')",
    "inserted and changed": "INSERT INTO heads VALUES ('Z', 'old'); UPDATE heads SET code = 'new' WHERE id = 'Z'",
    "inserted and moved": "INSERT INTO heads VALUES ('Y', 'new'); UPDATE heads SET id = 'Z' WHERE id = 'Y'",
}
REUSED = [("B", "b", "own b"), ("N", "new", None), ("Z", "a", "own a")]


def with_own_column(pair, **options):
    pair.connect(TABLES, ROWS, two_way=False, **options)
    pair.run("ALTER TABLE heads ADD COLUMN own text", pair.copy)
    pair.run("UPDATE heads SET own = 'own ' || code", pair.copy)


def arrives(pair, heads):
    pair.until(lambda: rows(pair.copy, "heads") == heads and rows(pair.copy, "lines") == rows(pair.erp, "lines"))
    pair.wait(6)
    assert rows(pair.copy, "heads") == heads
    assert not (pair.letters() or pair.conflicts() or list(pair.store.rows.items(state.PLACES)))


@pytest.mark.parametrize("extra", ["", "where = \"code != 'x'\""], ids=["all rows", "a filter"])
def test_a_swap_whose_answer_is_lost_is_made_once(pair, extra):
    with_own_column(pair, extra=extra)
    pair.before_next("commit", pair.copy.lose_next_response)
    pair.run(SWAP)
    arrives(pair, SWAPPED)


def test_a_row_of_the_copy_under_a_new_key_stays_until_a_person_answers(pair):
    pair.connect(TABLES, ROWS, two_way=False)
    pair.run("INSERT INTO heads VALUES ('Z', 'mine')", pair.copy)
    pair.run(f"{RENAME}; UPDATE heads SET code = 'z' WHERE id = 'Z'")
    pair.question()
    assert rows(pair.copy, "heads") == [("B", "b"), ("Z", "mine")]
    pair.answer("hub")
    pair.agree()


@pytest.mark.parametrize(("own", "new"), [("mine", "'new'"), (None, "'new'"), ("mine", "NULL")])
def test_a_row_of_the_copy_under_a_reused_key_stays_until_a_person_answers(pair, own, new):
    pair.connect(TABLES | {"heads": "id text PRIMARY KEY, code text, size integer DEFAULT 1"}, "", two_way=False)
    pair.run("INSERT INTO heads VALUES ('A', 'a', 2)")
    pair.agree()
    pair.run(f"INSERT INTO heads (id, code) VALUES ('Z', {repr(own) if own else 'NULL'})", pair.copy)
    pair.run(f"INSERT INTO heads (id, code) VALUES ('Z', {new}); UPDATE heads SET id = 'N' WHERE id = 'Z'; {RENAME}")
    pair.question()
    assert ("Z", own, 1) in rows(pair.copy, "heads")
    pair.answer("hub")
    pair.agree()


@pytest.mark.parametrize("extra", ["", "where = \"code != 'x'\""], ids=["all rows", "a filter"])
@pytest.mark.parametrize("arrival", ARRIVALS)
def test_a_new_row_whose_answer_is_lost_makes_way_for_another(pair, arrival, extra):
    def change_keys_and_lose_answer():
        pair.run(f"UPDATE heads SET id = 'N' WHERE id = 'Z'; {RENAME}")
        pair.time.sleep(1)
        pair.copy.lose_next_response()

    with_own_column(pair, extra=extra)
    pair.before_next("commit", change_keys_and_lose_answer)
    pair.run(ARRIVALS[arrival])
    arrives(pair, REUSED)


def test_a_copy_that_ceases_to_be_a_mirror_keeps_its_own_row_under_a_reused_key(pair):
    pair.connect(TABLES, "INSERT INTO heads VALUES ('A', 'a')", two_way=False)
    pair.pause("heads")
    pair.run("INSERT INTO heads VALUES ('Z', 'mine')", pair.copy)
    pair.run(f"{ARRIVALS['inserted']}; UPDATE heads SET id = 'N' WHERE id = 'Z'; {RENAME}")
    pair.wait(1)
    pair.copy.allows_mirror = False
    sides = ("erp", "in"), ("copy", "out")
    flows = (flow(s, way, f'name = "{s}.{name}"\nkey = ["id"]', name) for s, way in sides for name in TABLES)
    pair.start("".join(flows), entities="[entities.heads]\n[entities.lines]\n")
    pair.resume("heads")
    pair.until(lambda: pair.refused() == ["heads:Z"])
    assert ("Z", "mine") in rows(pair.copy, "heads")


@pytest.mark.parametrize("direction", ["out", "both"])
def test_a_copy_that_ceases_to_be_a_mirror_gets_a_key_that_two_rows_have_had(pair, direction):
    with_own_column(pair)
    pair.pause("heads")
    pair.run("DELETE FROM lines")
    pair.run(ARRIVALS["inserted"])
    pair.wait(1)
    pair.run(f"UPDATE heads SET id = 'N' WHERE id = 'Z'; {RENAME}")
    pair.wait(1)
    pair.copy.allows_mirror = False
    sides = ("erp", "in" if direction == "out" else "both"), ("copy", direction)
    flows = (flow(s, way, f'name = "{s}.{name}"\nkey = ["id"]', name) for s, way in sides for name in TABLES)
    pair.start("".join(flows), entities='[entities.heads]\nfields = { code = "lww" }\n[entities.lines]\n')
    pair.resume("heads")
    arrives(pair, REUSED)


def test_a_refused_row_holds_up_no_other(pair):
    pair.connect(TABLES, ROWS, two_way=False, checks={"heads": "CHECK (code != 'bad')"})
    pair.run("INSERT INTO heads VALUES ('C', 'bad'); INSERT INTO lines VALUES ('3', 'C'), ('4', 'A')")
    pair.until(lambda: pair.refused() == ["heads:C"])
    assert rows(pair.copy, "lines") == rows(pair.erp, "lines")
    pair.run("UPDATE heads SET code = 'good' WHERE id = 'C'")
    pair.agree()


def test_a_new_row_that_swaps_a_unique_value_with_an_old_one_arrives_in_one_commit(pair):
    pair.connect(TABLES, ROWS, two_way=False)
    swap = (f"UPDATE heads SET code = '{code}' WHERE id = '{key}'" for key, code in ("At", "Ca", "Ac"))
    pair.run(";".join(["INSERT INTO heads VALUES ('C', 'c')", *swap]))
    pair.agree()
    assert pair.transactions() == [["heads"]]


def test_unique_values_that_are_reversed_across_parts_arrive_in_one_commit(pair, monkeypatch):
    monkeypatch.setattr(window, "RECORDS_MAX", 4)
    first_rows = "INSERT INTO heads VALUES " + ", ".join(f"('{n}', '{n}')" for n in range(20))
    pair.connect(TABLES, first_rows, two_way=False)
    pair.erp.page_rows = 3
    pair.run(";".join(f"UPDATE heads SET code = '{c}' WHERE id = '{n}'" for n, c in [*_spare(20), *_reversed(20)]))
    pair.agree()
    assert pair.transactions() == [["heads"]]


def test_a_transaction_in_parts_whose_answer_is_lost_keeps_the_own_columns(pair, monkeypatch):
    monkeypatch.setattr(window, "RECORDS_MAX", 4)
    with_own_column(pair)
    pair.erp.page_rows = 3
    filling = "INSERT INTO lines VALUES " + ", ".join(f"('{n}', NULL)" for n in range(10, 30))
    pair.before_next("commit", pair.copy.lose_next_response)
    pair.run(f"DELETE FROM heads WHERE id = 'B'; DELETE FROM lines; {filling}; UPDATE heads SET id = 'B'")
    arrives(pair, [("B", "a", "own a")])


def _spare(count):
    return [(number, f"spare {number}") for number in range(count)]


def _reversed(count):
    return [(number, count - 1 - number) for number in range(count)]


def test_all_tables_wait_for_one_that_fails_until_that_is_paused(pair, monkeypatch):
    pair.connect(TABLES, ROWS, two_way=False)
    write = DatabaseConnector.write

    def fail_for_lines(connector, flow, writes):
        if flow.entity == "lines":
            raise Unavailable("The table is locked.")
        return write(connector, flow, writes)

    monkeypatch.setattr(DatabaseConnector, "write", fail_for_lines)
    pair.run("INSERT INTO heads VALUES ('C', 'c'); INSERT INTO lines VALUES ('3', 'C')")
    pair.wait(20)
    assert not pair.transactions() and "The table is locked." in str(pair.status())
    pair.pause("lines")
    pair.until(lambda: pair.transactions() == [["heads"]], 60)


def test_two_flows_into_one_table_lose_no_row_in_a_swap(pair):
    second = flow("copy", "out", "name = 'second'\nwhere = \"code != 'a'\"", "heads")
    heads = {"heads": "id text PRIMARY KEY, code text"}
    first_rows = "INSERT INTO heads VALUES ('A', 'a'), ('B', 'b')"
    pair.connect(heads, first_rows, two_way=False, extra=f"where = \"code == 'a'\"\n{second}")
    pair.run(SWAP)
    pair.wait(20)
    assert rows(pair.copy, "heads") == [("A", "b"), ("B", "a")]


def test_a_copy_that_gets_the_privilege_drops_the_dead_letters_of_its_new_keys(pair):
    pair.allows_mirror = False
    with_own_column(pair)
    pair.run(RENAME)
    pair.until(lambda: pair.refused() == ["heads:Z", "lines:1"])
    assert all("cannot be turned off" in letter["reason"] for letter in pair.letters())
    pair.copy.allows_mirror = True
    arrives(pair, [("B", "b", "own b"), ("Z", "a", "own a")])


def test_a_table_of_the_copy_that_refers_to_a_synced_one_gets_its_cascades(pair):
    with_own_column(pair)
    pair.run("CREATE TABLE notes (head text REFERENCES heads ON UPDATE CASCADE ON DELETE CASCADE)", pair.copy)
    pair.run("INSERT INTO notes VALUES ('A'), ('B')", pair.copy)
    pair.run("DELETE FROM lines; DELETE FROM heads WHERE id = 'B'; UPDATE heads SET id = 'B'")
    arrives(pair, [("B", "a", "own a")])
    assert rows(pair.copy, "notes") == [("B",)]


def test_a_copy_whose_flows_change_gets_the_new_keys_that_it_lacks(pair):
    with_own_column(pair)
    pair.pause("heads")
    pair.run(f"DELETE FROM lines; {SWAP}")
    pair.until(lambda: not rows(pair.copy, "lines"))
    sides = ("erp", "in", ""), ("copy", "out", "where = \"code != 'x'\"")
    flows = (
        flow(s, way, f'name = "{s}.{name}"\nkey = ["id"]\n{more}', name) for s, way, more in sides for name in TABLES
    )
    pair.start("".join(flows), entities="[entities.heads]\n[entities.lines]\n")
    pair.resume("heads")
    arrives(pair, SWAPPED)


def test_own_columns_follow_new_keys_while_a_table_is_sent_again(pair, monkeypatch):
    monkeypatch.setattr(finder, "CHANGES_MIN", 1)
    with_own_column(pair)
    pair.run("DELETE FROM lines")
    pair.until(lambda: not rows(pair.copy, "lines"))

    def swap_and_wait():
        pair.run(SWAP)
        pair.time.sleep(1)

    sides = ("erp", "in", ""), ("copy", "out", "where = \"code != 'x'\"\nbatch_size = 1")
    flows = (
        flow(s, way, f'name = "{s}.{name}"\nkey = ["id"]\n{more}', name) for s, way, more in sides for name in TABLES
    )
    pair.before_next("commit", swap_and_wait)
    pair.start("".join(flows), entities="[entities.heads]\n[entities.lines]\n")
    arrives(pair, SWAPPED)


def test_a_copy_that_becomes_two_way_gets_the_new_keys_that_it_lacks(pair):
    with_own_column(pair)
    pair.pause("heads")
    pair.run(f"DELETE FROM lines; {SWAP}")
    pair.until(lambda: not rows(pair.copy, "lines"))
    flows = (flow(system, "both", f'name = "{system}.{name}"', name) for system in ("erp", "copy") for name in TABLES)
    pair.start("".join(flows), entities='[entities.heads]\nfields = { code = "lww" }\n[entities.lines]\n')
    pair.resume("heads")
    arrives(pair, SWAPPED)
    assert rows(pair.erp, "heads") == [("A", "b"), ("B", "a")]


# -- two-way flows


def test_a_two_way_database_gets_a_new_key_and_its_references_in_one_commit(pair):
    pair.connect(TABLES, ROWS)
    pair.run(RENAME)
    pair.agree()
    assert pair.transactions() == [["heads", "lines"]]


@pytest.mark.parametrize("is_read", [False, True], ids=["unread", "read"])
def test_a_child_that_the_source_did_not_know_of_stays_with_its_parent_through_a_swap(pair, is_read):
    pair.connect(TABLES | {"lines": "id text PRIMARY KEY, head text REFERENCES heads ON UPDATE CASCADE"}, ROWS)
    pair.stall("stream/erp" if is_read else "stream/copy")
    pair.run(SWAP)
    pair.run("INSERT INTO lines VALUES ('3', 'A')", pair.copy)
    pair.wait(0.5)
    pair.stall()
    pair.wait(1)
    pair.agree()
    assert rows(pair.erp, "lines") == [("1", "B"), ("2", "A"), ("3", "B")]


@pytest.mark.parametrize("later", LATER)
def test_a_change_before_the_echo_of_a_handed_over_key_meets_the_right_row(pair, later):
    pair.connect({"heads": TABLES["heads"]}, "INSERT INTO heads VALUES ('A', 'a'), ('B', 'b')")
    pair.before_next("commit", lambda: pair.stall("stream/copy"))
    pair.run("UPDATE heads SET id = 'C' WHERE id = 'B'; UPDATE heads SET id = 'B' WHERE id = 'A'" + NEW_A)
    pair.until(pair.transactions)
    pair.run(LATER[later])
    wanted = rows(pair.erp, "heads")
    pair.wait(1)
    pair.stall()
    pair.wait(10)
    assert rows(pair.erp, "heads") == rows(pair.copy, "heads") == wanted and not pair.letters()


def test_a_two_way_child_that_means_the_next_owner_of_a_value_keeps_that_value(pair):
    lines = "id text PRIMARY KEY, code text REFERENCES heads (code) ON UPDATE CASCADE"
    pair.connect(TABLES | {"lines": lines}, "INSERT INTO heads VALUES ('A', 'a'); INSERT INTO lines VALUES ('1', 'a')")
    pair.run("UPDATE heads SET code = 'x'; INSERT INTO heads VALUES ('B', 'a'); UPDATE lines SET code = 'a'")
    pair.wait(1)
    pair.agree()
    assert rows(pair.erp, "lines") == [("1", "a")]
