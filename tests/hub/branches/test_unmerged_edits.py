"""The office merges many edits of a branch at a time, and answers its requests for other keys."""

from contextlib import contextmanager

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.records.counter_forms import Forms, store_forms
from crdtsync.hub.stages.merge import rename_requests
from crdtsync.hub.stages.merge.lost_updates import LOST
from crdtsync.hub.stages.merge.rename_requests import RenameRequests
from crdtsync.hub.store.logs.site_renames import NOTICES, RECEIPTS, REQUESTS
from tests.hub.driven import DrivenHub, WebShop, hub_file, in_transaction

FIELDS = "fields = { x = 'lww', n = 'sum' }"
LAMP, DESK, RUG = {"x": "lamp", "n": 10}, {"x": "desk", "n": 20}, {"x": "rug", "n": 30}


class NamedNode:
    """Both hubs use one store, so all that one writes has arrived at the other at once."""

    def __init__(self, node, name):
        self._node, self.name = node, name

    def __getattr__(self, name):
        return getattr(self._node, name)


class Sites:
    """The office runs the system a and merges.  The branch runs b."""

    def __init__(self, node, entity, rows):
        self.office, self.branch = (DrivenHub(NamedNode(node, name), hub_file()) for name in ("office", "branch"))
        self.restart(entity)
        self.a, self.b = self.office.a, self.branch.b
        for key, row in rows.items():
            self.a.put(key, **row)
        self.sync()

    def restart(self, entity):
        for hub in self.office, self.branch:
            hub.restart(hub_file(entity, settings={"a": "nodes = ['office']", "b": "nodes = ['branch']"}))
        self.office.stand(systems="a")
        self.branch.stand(merging=False, systems="b")

    @contextmanager
    def rows_on_their_way(self, *prefixes):
        """Let the office read its log and merge before it gets the rows that the branch writes in this block."""

        def stored():
            return {row.key: row.value for prefix in prefixes for row in store.bucket.items(prefix)}

        def show(rows):
            store.rows.delete_all(after.keys() - rows.keys())
            store.rows.put_packed(rows)

        store = self.office.store
        before = stored()
        yield
        after = stored()
        show(before)
        self.a.read()
        self.merge()
        show(after)

    def merge(self, unfinished=frozenset()):
        """Do what the office does when the branch's rows arrive.  Return whether anything has to wait."""
        for key in {*self.office.all_keys(), *self.b.rows}:
            self.office.merge(key)
        with self.office.pipeline.work() as work:
            return RenameRequests(self.office.pipeline.routes).take(work, unfinished)

    def sync(self):
        while True:
            for table in self.a, self.b:
                table.read()
            self.merge()
            if not self.a.deliver() + self.b.deliver():
                return

    def assert_everywhere(self, **rows):
        self.sync()
        assert (self.office.records, self.a.rows, self.b.rows) == (rows, rows, rows)

    def assert_keys(self, letters=0, **expected):
        """Let all requests be answered.  `expected` has each record's `x`, and then its keys in a and in b."""
        for _ in range(2):
            self.merge()
            self.branch.pipeline.follow_renames()
        assert not self.merge()
        records = self.office.records
        found = {key: (row["x"], self.a.key_of(key), self.b.key_of(key)) for key, row in records.items()}
        assert (found, len(self.office.letters)) == (expected, letters)
        assert not [key for prefix in (REQUESTS, NOTICES, RECEIPTS) for key in self.office.store.bucket.keys(prefix)]
        assert not [key for key in self.office.all_keys() if key.startswith("~")]


@pytest.fixture
def start(driven):
    return lambda entity=FIELDS, **rows: Sites(driven().node, entity, rows or {"K": LAMP})


def save(table, **values):
    row = table.rows["K"] | values
    table.read(*in_transaction(table.delete("K"), table.put("K", **row)))


def test_a_row_that_was_deleted_and_created_between_two_merges_starts_from_nothing(start):
    sites = start()
    sites.b.read(sites.b.delete("K"))
    sites.b.read(sites.b.put("K", **RUG))
    sites.assert_everywhere(K=RUG)


def test_a_record_that_the_branch_creates_again_has_no_share_of_the_offices_old_row(start):
    sites = start()
    sites.b.read(sites.b.delete("K"))
    sites.merge()
    sites.a.read(sites.a.put("K", n=11))
    sites.b.read(sites.b.put("K", **RUG))
    sites.assert_everywhere(K=RUG)
    sites.a.put("K", n=31)
    sites.assert_everywhere(K=RUG | {"n": 31})


@pytest.mark.parametrize("is_deletion_merged_first", [True, False])
@pytest.mark.parametrize(("deleter", "saver"), ["ab", "ba"])
def test_a_row_that_is_saved_after_the_other_sites_deletion_keeps_its_total(
    start, deleter, saver, is_deletion_merged_first
):
    sites = start()
    sites.b.put("K", n=13)
    sites.sync()
    getattr(sites, deleter).delete("K")
    if is_deletion_merged_first:
        getattr(sites, deleter).read()
        sites.merge()
    save(getattr(sites, saver), n=15)
    sites.merge()
    sites.assert_everywhere(K=LAMP | {"n": 15})


def test_a_row_that_the_branch_has_saved_without_knowing_of_the_deletion_keeps_its_total(start):
    sites = start()
    sites.a.delete("K")
    with sites.rows_on_their_way(sites.b.route.link_prefix):
        save(sites.b, n=15)
    sites.assert_everywhere(K=LAMP | {"n": 15})


def test_the_branchs_deletion_that_loses_to_a_saved_row_keeps_its_share(start):
    sites = start()
    sites.b.put("K", n=13)
    sites.sync()
    with sites.rows_on_their_way(sites.b.route.link_prefix):
        sites.b.read(sites.b.delete("K"))
        in_transaction(sites.a.delete("K"), sites.a.put("K", x="lamp", n=15))
    sites.assert_everywhere(K=LAMP | {"n": 15})


@pytest.mark.parametrize(("is_concurrent", "closed"), [(True, [("x", "merged")]), (False, [])])
def test_a_branchs_second_edit_does_not_hide_that_its_first_was_concurrent(start, is_concurrent, closed):
    sites = start()
    sites.a.read(sites.a.put("K", x="red"))
    if not is_concurrent:
        sites.sync()
    sites.b.read(sites.b.put("K", x="blue"), sites.b.put("K", x="green"))
    sites.assert_everywhere(K=LAMP | {"x": "green"})
    assert sites.office.closed == closed


@pytest.mark.parametrize("unit", [1, 0.1])
@pytest.mark.parametrize("is_concurrent", [True, False])
def test_the_amount_that_several_edits_of_a_branch_have_lost_is_exact(start, unit, is_concurrent):
    def times(number):
        return round(number * unit, 1)

    sites = start("", K={"n": times(10)})
    sites.b.put("K", n=times(11))
    sites.sync()
    sites.b.read(sites.b.put("K", n=times(13)), sites.b.put("K", n=times(17)))
    if is_concurrent:
        sites.a.read(sites.a.put("K", n=times(12)))
    sites.sync()
    assert sites.office.rows(LOST) == ([{"n": times(6)}] if is_concurrent else [])


# -- changes of keys


def test_the_office_renames_a_record_at_the_branchs_request_with_the_edits_since(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"))
    sites.b.read(sites.b.put("M", x="red", n=13))
    assert list(sites.office.records) == ["K"]
    sites.assert_keys(M=("red", "K", "M"))
    assert sites.office.records["M"]["n"] == 13


def test_no_request_is_answered_in_the_middle_of_its_transaction(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"))
    assert sites.merge(unfinished={"b"})
    assert list(sites.office.records) == ["K"]


def test_a_second_change_of_key_replaces_the_request(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.move("M", "N"))
    sites.assert_keys(N=("lamp", "K", "N"))


def test_a_change_that_is_taken_back_needs_no_letter(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.move("M", "K"))
    sites.assert_keys(K=("lamp", "K", "K"))


def test_a_swap_is_answered_as_a_whole(start):
    sites = start(K=LAMP, L=DESK)
    sites.b.read(sites.b.move("K", "T"), sites.b.move("L", "K"), sites.b.move("T", "L"))
    sites.assert_keys(K=("desk", "L", "K"), L=("lamp", "K", "L"))


def test_a_shift_is_answered_from_its_end(start):
    sites = start(K=LAMP, L=DESK)
    sites.b.read(sites.b.move("L", "M"), sites.b.move("K", "L"))
    sites.assert_keys(L=("lamp", "K", "L"), M=("desk", "L", "M"))


def test_a_request_for_another_records_key_is_refused_with_a_letter(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"))
    sites.a.read(sites.a.put("M", **RUG))
    sites.assert_keys(letters=1, K=("lamp", "K", "M"), M=("rug", "M", None))


def test_a_request_does_not_revive_a_deleted_record(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"))
    sites.a.read(sites.a.delete("K"))
    sites.assert_keys(letters=1)


def test_a_request_ends_with_its_row(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.delete("M"), sites.b.put("K", **RUG))
    sites.assert_keys(K=("rug", "K", "K"))


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_new_row_under_a_key_that_the_office_has_yet_to_free_is_a_record_of_its_own(start, is_deleted):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.put("K", **RUG))
    sites.merge()
    if is_deleted:
        sites.b.read(sites.b.delete("K"))
    sites.assert_keys(M=("lamp", "K", "M"), **{} if is_deleted else {"K": ("rug", None, "K")})
    assert [row["n"] for row in sites.office.records.values()] == ([10] if is_deleted else [30, 10])


@pytest.mark.parametrize(("order", "expected"), [("ab", {"N": ("lamp", "M", "N")}), ("ba", {"M": ("lamp", "M", "N")})])
def test_the_later_of_two_sites_renames_wins(start, order, expected):
    sites = start()
    for name in order:
        getattr(sites, name).move("K", {"a": "M", "b": "N"}[name])
    sites.b.read()
    sites.a.read()
    sites.assert_keys(**expected)


def test_an_edit_that_the_branch_has_read_before_the_offices_rename_follows_the_record(start):
    sites = start()
    sites.a.read(sites.a.move("K", "M"))
    sites.b.read(sites.b.put("K", x="red", n=13))
    sites.assert_keys(M=("red", "M", "K"))
    assert sites.office.records["M"]["n"] == 13


def test_the_branch_does_not_use_a_renamed_record_before_it_has_followed_the_rename(start):
    sites = start()
    sites.a.read(sites.a.move("K", "M"))
    with pytest.raises(Unavailable, match="arriving from the office"):
        sites.branch.merged("M")


def test_a_row_that_the_branch_has_inserted_under_the_new_key_is_reported_and_not_deleted(start):
    sites = start()
    with sites.rows_on_their_way(sites.b.route.link_prefix):
        sites.b.read(sites.b.put("M", **RUG))
        sites.a.move("K", "M")
    sites.assert_keys(letters=1, M=("lamp", "M", "K"))
    assert not sites.b.places.get("M").doomed


def test_a_row_that_is_deleted_before_its_new_record_is_created_leaves_none(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.put("K", **RUG), sites.b.delete("K"))
    sites.assert_keys(M=("lamp", "K", "M"))


def test_a_new_row_is_not_voided_by_the_later_departure_of_the_keys_former_record(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.put("K", **RUG))
    sites.b.read(sites.b.move("M", "N"))
    sites.assert_keys(N=("lamp", "K", "N"), K=("rug", None, "K"))


def test_a_new_row_waits_while_the_refused_record_keeps_its_key(start):
    sites = start()
    sites.b.read(sites.b.move("K", "M"), sites.b.put("K", **RUG))
    sites.a.read(sites.a.put("M", **DESK))
    sites.merge()
    sites.branch.pipeline.follow_renames()
    assert sites.merge()
    assert sites.office.records == {"K": LAMP, "M": DESK}


def test_the_branch_takes_no_notice_before_the_one_that_precedes_it(start):
    sites = start(K=LAMP, L=DESK)
    sites.a.read(sites.a.move("K", "M"), sites.a.move("L", "N"))
    bucket = sites.office.store.bucket
    first, _ = bucket.items(NOTICES)
    sites.office.store.rows.delete(first.key)
    sites.branch.pipeline.follow_renames()
    assert sites.b.key_of("N") == "N"
    sites.office.store.rows.put_packed({first.key: first.value})
    sites.assert_keys(M=("lamp", "M", "K"), N=("desk", "N", "L"))


def test_requests_beyond_the_limit_are_answered_by_the_next_call(start, monkeypatch):
    monkeypatch.setattr(rename_requests, "ANSWERS_AT_ONCE", 1)
    sites = start(K=LAMP, L=DESK)
    sites.b.read(sites.b.move("K", "M"), sites.b.move("L", "N"))
    assert sites.merge()
    assert len({"M", "N"} & sites.office.records.keys()) == 1


def test_a_change_of_key_that_the_other_sites_get_as_a_deletion_is_reported(driven):
    """A shop that runs at a third node cannot follow a rename."""
    settings = {"a": "nodes = ['office']", "b": "nodes = ['branch']", "c": "nodes = ['outlet']"}
    text = hub_file(a="both", b="in", c="both", kinds={"c": WebShop}, settings=settings)
    hub = DrivenHub(NamedNode(driven().node, "branch"), text)
    hub.stand(systems="b")
    hub.b.read(hub.b.put("K", x=1))
    hub.b.read(hub.b.move("K", "M"))
    assert (list(hub.records), ["a deletion and a creation" in each for each in hub.letters]) == (["M"], [True])


@pytest.mark.parametrize(("before", "after", "last"), [("lww", "sum", 16), ("sum", "lww", 15)])
def test_a_switch_of_the_policy_keeps_a_value_that_the_branch_has_edited(start, before, after, last):
    sites = start(f"fields = {{ n = '{before}' }}", K={"n": 10})
    sites.b.put("K", n=13)
    sites.sync()
    store_forms(
        sites.office.store,
        sites.office.pipeline.config.entities["item"],
        Forms({"n"} if before == "sum" else set(), set()),
    )
    sites.restart(f"fields = {{ n = '{after}' }}")
    with sites.office.pipeline.work() as work:
        work.record("item", "K").touch(None)
    sites.assert_everywhere(K={"n": 13})
    sites.a.put("K", n=14)
    sites.b.put("K", n=15)
    sites.assert_everywhere(K={"n": last})
