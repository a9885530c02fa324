"""A restored hub compares the two-way tables whose flows have `verify = false` too."""

import pytest

from tests.hub.losses import test_forgotten_rows
from tests.hub.losses.site import execute, flow, rows
from tests.hub.losses.test_forgotten_rows import COUNTED, LAMP, forget, pair

pytestmark = pytest.mark.long

__all__ = ["pair"]


@pytest.fixture(autouse=True, params=[["erp"], ["erp", "branch"]], ids=" and ".join)
def unverified(request, monkeypatch):
    settings = dict.fromkeys(("erp", "branch"), "verify_every = 0") | dict.fromkeys(request.param, "verify = false")
    monkeypatch.setattr(test_forgotten_rows, "FLOWS", "".join(flow(name, extra=settings[name]) for name in settings))


def start_with_late_erp(site, erp):
    erp.go_down()
    site.start(test_forgotten_rows.FLOWS, entities=COUNTED)
    site.wait(90)
    erp.come_up()
    site.wait(40)


@pytest.mark.parametrize("key", [1, 2], ids=["same key", "changed key"])
def test_a_row_counts_once_if_its_copy_is_read_first(site, pair, key):
    erp, branch = pair

    def copy():
        execute(erp, LAMP)
        execute(erp, f"UPDATE items SET id = {key} WHERE id != {key}")
        site.until(lambda: rows(branch) == rows(erp))
        site.wait(3)

    forget(site, "restore", pair, copy, COUNTED)
    execute(branch, "UPDATE items SET price = price + 1")
    start_with_late_erp(site, erp)
    assert (rows(erp), rows(branch)) == ([(key, "Lamp", 10, "red")], [(key, "Lamp", 11, "red")])
    site.answer("branch")
    site.wait(40)
    assert rows(erp) == rows(branch) == [(key, "Lamp", 11, "red")]
    assert not site.status()


def test_a_real_collision_of_keys_is_refused(site, pair):
    test_forgotten_rows.test_a_change_to_the_key_of_a_row_that_an_application_has_inserted_is_refused(
        site, pair, "restore"
    )
