"""What a start notes about a flow that has another table, key, name or direction than before."""

import pytest

from crdtsync.hub.records.claims import FOREIGN, Claim, Claims, Survey
from crdtsync.hub.runtime import reconfiguration
from crdtsync.hub.stages.gate import addresses
from crdtsync.hub.store import state
from tests.hub.helpers import flow
from tests.hub.scripted import system


def table(direction, resource="first", keys=""):
    name = "" if "name" in keys else f'name = "{resource}"'
    return flow("shop", direction, f'resource = "{resource}"\n{name}\n{keys}')


ELSEWHERE = system("depot", "Tables") + flow("depot", "in", 'resource = "first"')


@pytest.fixture
def start(stages):
    """`start(flows)` returns the last of them."""

    def run(flows):
        stages.start("[entities.item]" + system("shop", "Tables") + flows)
        addresses.note_addresses(stages.store, stages.routes)
        reconfiguration.publish(stages.pipeline)
        return stages.config.flows[-1]

    return run


@pytest.mark.parametrize(
    ("files", "waits"),
    [
        ([table("in")], False),
        ([table("in", "second")], True),
        ([table("in", keys='key = "code"')], True),
        ([table("in", "second")] * 2, True),
        ([table("in", "second"), table("in")], False),
        ([table("in") + table("in", "second")], False),
        ([table("in", "second", "dry_run = true")], False),
        ([table("out"), table("in")], False),
        ([ELSEWHERE, table("in")], False),
        ([ELSEWHERE, ELSEWHERE, table("in", keys='key = "code"')], True),
        ([table("in", "second"), ELSEWHERE, table("in", "second")], True),
        ([table("in", "second", "dry_run = true"), table("in", "second")], True),
    ],
    ids=[
        *("same", "table", "key", "restarted", "corrected", "added", "dry run"),
        *("turned back", "returned", "returned with a key", "returned unaccepted", "after a dry run"),
    ],
)
def test_a_source_waits_for_a_preview_if_its_address_has_replaced_another(stages, start, files, waits):
    *_, last = map(start, [table("in"), *files])
    assert addresses.awaits_preview(stages.store, last) == waits


def test_an_address_stays_accepted_and_is_the_former_one_at_the_next_change(stages, start):
    start(table("in"))
    second = start(table("in", "second"))
    addresses.accept(stages.store, second)
    assert not addresses.awaits_preview(stages.store, start(table("in", "second")))
    assert addresses.awaits_preview(stages.store, start(table("in")))


@pytest.mark.parametrize(
    ("before", "after", "survey"),
    [
        (table("in"), table("out"), Survey(cause="changed file")),
        (table("out"), table("out", "second"), Survey(cause="changed file")),
        (table("out"), table("out", keys='key = "code"'), Survey(cause="changed file")),
        (table("out"), table("out"), None),
        (table("out"), table("out") + table("out", "second"), None),
    ],
    ids=["turned round", "table", "key", "same", "added"],
)
def test_the_rows_at_a_targets_new_address_are_put_down_to_a_changed_file(stages, start, before, after, survey):
    start(before)
    target = start(after)
    assert Claims(stages.store, target).survey() == survey


def test_a_target_that_returns_to_its_table_keeps_its_survey(stages, start):
    first = start(table("out"))
    Claims(stages.store, first).store_survey(done := Survey(is_done=True))
    start(table("out", "second")), start(table("out"))
    assert Claims(stages.store, first).survey() == done


def test_a_flow_that_becomes_two_way_adopts_all_rows_but_keeps_the_question_of_an_undo(stages, start):
    target = start(table("out"))
    claims = Claims(stages.store, target)
    claims.store_survey(Survey())
    claims.put({"1": FOREIGN, "2": Claim("held", True, "undo", True)})
    start(table("both"))
    assert (claims.survey().is_done, [key for key, _ in claims.items()]) == (True, ["2"])


def test_a_flow_keeps_its_gap_and_its_report_under_a_new_name(stages, start):
    start(table("in"))
    stages.store.rows.put(state.GAPS + "first", "gap")
    stages.store.logs.put(state.VERIFIED + "first", "report")
    start(table("in", keys='name = "renamed"'))
    found = stages.store.rows.get(state.GAPS + "renamed"), stages.store.logs.get(state.VERIFIED + "renamed")
    assert found == ("gap", "report")
