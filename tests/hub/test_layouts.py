"""A node writes a record's rows in a form that holds other systems' links only if no other node writes those."""

import pytest

from crdtsync.hub.stages.core.layouts import HAD_BRANCHES
from tests.hub import fakes
from tests.hub.driven import Database, WebShop, hub_file

RIGHTS = ("settles", "renames", "converts", "answers_requests", "copies", "alone")
OWNER = "settles renames converts answers_requests"


def rights(hub):
    return " ".join(name for name in RIGHTS if getattr(hub.pipeline.layouts["item"], name))


def test_the_rights_follow_the_nodes_roles(driven):
    hub = driven()
    for standing, expected, is_spread in [
        ({"alone": True}, f"{OWNER} alone", False),
        ({"alone": True, "merging": False}, "alone", False),
        ({"systems": "ab"}, f"{OWNER} copies", False),
        ({"systems": "ab", "merging": False}, "", True),
        ({"systems": "a"}, "copies", True),
    ]:
        hub.stand(**standing)
        assert (rights(hub), hub.pipeline.layouts.is_spread) == (expected, is_spread), standing


@pytest.mark.parametrize(("b", "settles"), [("both", False), ("out", True)])
def test_while_another_hub_may_run_out_of_reach_only_records_with_one_link_are_settled(driven, b, settles):
    hub = driven(a="both", b=b)
    hub.stand(systems="ab")
    hub.pipeline.layouts.note_apart(True)
    assert hub.pipeline.layouts["item"].settles == settles


def test_rows_are_not_copied_if_no_other_node_can_merge(driven):
    hub = driven()
    hub.stand(systems="ab")
    hub.pipeline.layouts.note_apart(False, has_rivals=False)
    assert (rights(hub), hub.pipeline.layouts.has_copies) == (OWNER, False)


def test_a_hub_that_stops_gives_up_its_rights(driven):
    hub = driven()
    hub.pipeline.layouts.stop_merging()
    assert (rights(hub), hub.pipeline.merging) == ("alone", False)


def test_a_hub_that_has_had_branches_still_looks_for_their_rows(driven):
    hub = driven()
    hub.store.rows.put(HAD_BRANCHES, True)
    hub.restart()
    assert rights(hub) == OWNER


def test_a_reload_does_not_make_a_node_of_a_cluster_believe_that_it_is_alone(driven):
    hub = driven()
    hub.stand(systems="a")
    hub.pipeline.configure(hub.pipeline.config)
    assert not hub.pipeline.layouts["item"].alone


@pytest.mark.parametrize(("kind", "renames"), [(None, False), (fakes.Log, True)])
def test_a_rename_needs_the_targets_whose_rows_it_moves(driven, kind, renames):
    hub = driven(a="in", b="out", kinds=kind and {"b": kind})
    hub.stand(systems="a")
    assert hub.pipeline.layouts["item"].renames == renames


@pytest.mark.parametrize(
    ("entity", "kinds", "format", "settles"),
    [
        ("fields = { n = 'sum' }", None, 3, False),
        ("fields = { n = 'sum' }", None, 4, True),
        ("fields = { n = 'union' }", None, 4, False),
        ("fields = { n = 'ledger' }", None, 4, False),
        ("", {"b": fakes.Shop}, 4, False),
    ],
)
def test_only_records_that_all_hubs_can_read_in_that_form_are_settled(driven, entity, kinds, format, settles):
    hub = driven(entity, kinds=kinds)
    hub.stand(format=format, alone=True)
    assert hub.pipeline.layouts["item"].settles == settles


@pytest.mark.parametrize(("option", "creators"), [("", 2), ("creates = false", 1), ("dry_run = true", 1)])
def test_only_flows_that_create_rows_count_as_creators(driven, option, creators):
    assert len(driven(a="both", b=f"both\n{option}").pipeline.layouts["item"].creators) == creators


@pytest.mark.parametrize(
    ("b", "kind", "shares_renames"), [("both", Database, True), ("in", Database, True), ("both", WebShop, False)]
)
def test_a_branch_shares_renames_only_if_it_can_move_its_links(driven, b, kind, shares_renames):
    hub = driven()
    hub.restart(hub_file(a="both", b=b, kinds={"b": kind}, settings={"a": "nodes = ['a']", "b": "nodes = ['branch']"}))
    hub.stand(systems="a")
    layout = hub.pipeline.layouts["item"]
    assert (layout.shares_renames, layout.moves_records, layout.renames) == (shares_renames, shares_renames, False)
