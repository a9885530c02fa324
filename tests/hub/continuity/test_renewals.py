"""A link is adapted exactly once to a column that a migration has converted, dropped or brought back."""

import dataclasses
from itertools import islice

import pytest

from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Alteration, Naming
from crdtsync.hub.stages.inbound import remapping, renewals
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.scripted import row, system

FILE = "[entities.item]" + system("a", "Stream") + flow("a", "in", "name = 'items'\nresource = 'item'")


@pytest.fixture
def filled(stages, monkeypatch):
    for module in renewals, remapping:
        monkeypatch.setattr(module, "SLICE", 1)
    stages.start(FILE).read("a", *(row(id, "item", size=5, width=7) for id in "123"))
    return stages


def renew(stages, slices=None, **migrations):
    """It is killed after so many `slices`."""
    naming = Naming("a", "item", "item", ["item"], False, **migrations)
    stages.pipeline.config = dataclasses.replace(stages.config, namings=[naming])
    list(islice(renewals.renew_links(stages.pipeline, stages.routes["items"]), slices))


def known_sizes(stages):
    work, prefix = Work(stages.store), stages.routes["items"].link_prefix
    return [work.link(work.record("item", key), prefix).known.get("size") for key in "123"]


def test_each_value_is_converted_once_although_the_renewal_is_killed_and_repeated(filled, monkeypatch):
    monkeypatch.setattr(renewals, "as_altered", lambda value, alteration: value * 10)
    for slices in 1, 2, None, None:
        renew(filled, slices, altered={"size": Alteration(1, "integer", "decimal")})
    assert known_sizes(filled) == [50] * 3
    renew(filled, altered={"size": Alteration(2, "integer", "decimal")})
    assert known_sizes(filled) == [500] * 3


def test_a_column_that_the_hub_has_dropped_comes_back_empty_without_an_edit(filled):
    renew(filled, altered={"size": Alteration(1)})
    filled.read("a", row("1", "item", size=None, width=8))
    assert filled.record("1").values == {"size": 5, "width": 8}


def test_a_column_that_returns_is_emptied_once_and_takes_any_later_value(filled):
    edited = clock.time() + 0.01
    clock.sleep(0.02)
    renew(filled, returned={"size": 1})
    assert [filled.record(key).values for key in "123"] == [{"size": None, "width": 7}] * 3
    filled.read("a", dataclasses.replace(row("1", "item", size=5), time=edited))
    renew(filled, returned={"size": 1})
    assert filled.record("1").values["size"] == 5


def test_a_field_that_is_read_from_another_column_is_no_edit_although_the_adaptation_is_killed(filled):
    others = system("b", "Stream") + flow("b", "in")
    list(remapping.remap_links(filled.pipeline, filled.routes["items"]))
    filled.start(FILE + "map = { size = 'width' }" + others).read("b", *(row(id, size=6) for id in "123"))
    for slices in 1, None:
        list(islice(remapping.remap_links(filled.pipeline, filled.routes["items"]), slices))
    assert 5 not in known_sizes(filled)
    filled.read("a", row("3", "item", width=7), kind="scan", baseline=True, flow="items")
    list(remapping.remap_links(filled.pipeline, filled.routes["items"]))
    assert (filled.record("3").values["size"], known_sizes(filled)[2]) == (6, 7)
