"""The results beside the answers about a restore include what has been written since the comparison."""

import pytest

from crdtsync.hub.operations import views
from tests.hub.losses.site import rows
from tests.hub.losses.test_recovery import pair, previews, rename, sell, until_quantity  # noqa: F401

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("side", "quantity"), [("hub", 69), ("erp", 99)])
def test_an_answer_shows_and_keeps_the_later_writes(site, pair, side, quantity):  # noqa: F811
    erp, branch = pair
    backup = erp.back_up()
    sell(erp, 30)
    rename(erp, "Light")
    site.wait(5)
    erp.restore(backup)
    question = site.question()
    sell(branch, 1)
    rename(branch, "Torch")
    site.wait(2)
    shown = previews(views.conflict(site.store, question["id"]))[side]
    assert shown == {("items:1", "name"): "Torch", ("items:1", "quantity"): quantity}
    site.answer(side)
    until_quantity(site, pair, quantity)
    assert rows(erp)[0] == rows(branch)[0] == ("1", "Torch", quantity)


def test_an_edit_that_waited_for_the_comparison_is_not_shown_as_reverted(site, pair):  # noqa: F811
    erp, branch = pair
    backup = erp.back_up()
    sell(erp, 30)
    site.wait(5)
    erp.restore(backup)
    rename(branch, "Torch")
    site.wait(8)
    assert previews(site.question())["erp"]["items:1", "name"] == "Torch"
    site.answer("erp")
    site.until(lambda: rows(erp)[0] == rows(branch)[0] == ("1", "Torch", 100))
