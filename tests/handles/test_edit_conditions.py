"""An edit writes without reading again, on the condition that its key and the types of its fields are as it assumes."""

import dataclasses
from typing import Annotated, Any
from unittest import mock

import pytest

from crdtsync import PNCounter
from crdtsync.datatypes import conditions
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import InvalidValue
from crdtsync.handles import saving
from crdtsync.kernels import fields_not_scalar, fields_unlike
from crdtsync.rows import values
from crdtsync.rows.txn import SLICE


@dataclasses.dataclass
class Cart:
    total: int = 0
    views: Annotated[int, PNCounter] = 0
    notes: dict[str, Any] = dataclasses.field(default_factory=dict)
    coupon: str = ""


@pytest.fixture
def lookups():
    with mock.patch.object(saving, "_lookup", wraps=saving._lookup) as spy:
        yield spy


def test_an_undisturbed_edit_reads_once(node, lookups):
    record = node.map("cart")
    record.replace(Cart(1, 2, {"gift": True, "old": 1}))
    with record.edit(Cart) as cart:
        cart.total, cart.views, cart.notes, cart.coupon = 5, 7, {"gift": False, "new": 2}, "x"
    assert record.to(Cart) == cart and record.pncounter("views").value == 7
    assert not lookups.called


def test_fields_keep_types_that_their_values_do_not_show(node, lookups):
    record = node.map("cart")
    record.pncounter("total").increment(3)
    record.lwwregister("views").set(4)
    record.lwwregister("notes").set({"gift": True})
    for change in ({"total": 5}, {"views": 6}, {"notes": {"gift": False}}):
        lookups.reset_mock()
        with record.edit(Cart) as cart:
            vars(cart).update(change)
        assert lookups.called
    assert record.pncounter("total").value == 5
    assert (record.lwwregister("views").value, record.lwwregister("notes").value) == (6, {"gift": False})


def test_a_write_during_the_block_is_checked_together_with_the_edit(node):
    record = node.map("cart")
    record.replace(Cart(1))
    with pytest.raises(InvalidValue, match="concurrent change"), record.edit(Cart) as cart:
        cart.total = 2
        record["coupon"] = 3
    assert record["total"] == 1


def test_a_record_that_expires_during_the_block_is_not_revived(node):
    record = node.map("cart")
    record.replace(Cart(1))
    with pytest.raises(KeyError), record.edit(Cart) as cart:
        cart.total = 2
        node.expire("cart", 0)
    assert "cart" not in node


def test_only_the_owner_of_the_lock_can_rely_on_it(node):
    bucket, place = node.bucket("default"), everything_under("cart")
    node.map("cart").replace(Cart(1))
    with pytest.raises(KeyError):
        bucket.write(conditions.UNTOUCHED, place, values.encode("me"))
    bucket.lock("cart", "me", [])
    bucket.write(conditions.UNTOUCHED, place, values.encode("me"))
    with pytest.raises(KeyError):
        bucket.write(conditions.UNTOUCHED, place, values.encode("another"))


def test_a_map_that_is_too_large_to_be_vouched_for_is_still_saved(node):
    record, fields = node.map("large"), {f"{number:05}": number for number in range(SLICE + 5)}
    record.update(fields | {"extra": {"inner": 1}})
    record.pncounter("last").increment()
    record.replace(fields | {"last": 3})
    with record.edit(dict[str, int]) as numbers:
        numbers["00000"] = -1
    assert record.value == fields | {"00000": -1, "last": 3} and record.pncounter("last").value == 3


def test_only_equal_scalars_of_one_type_and_identical_objects_are_alike():
    shared = [1]
    old = {"text": "ab" * 50, "number": 1, "list": [1], "shared": shared, "float": 1.5, "gone": 1}
    new = {"text": "".join(["ab"] * 50), "number": True, "list": [1], "shared": shared, "none": None}
    assert fields_unlike(old, new) == ["number", "list", "none"]
    assert fields_not_scalar(old) == ["list", "shared", "float"]
