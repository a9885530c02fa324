"""The waits of a stock account, without a hub."""

from crdtsync.hub.commerce.stock.account import Account, Difference


def test_opposite_differences_of_a_product_that_rests_are_judged_together():
    """Each is due alone, before the other.  They must not take turns for ever."""
    differences = [Difference(5, seen=100.0, at=90.0, is_order=True), Difference(-6, seen=100.5, at=91.0)]
    account = Account(180, None, 0, 0, differences=differences, moved_at=95.0)
    found = []
    for _ in range(10):
        if account.differences:
            until = account.waits_since
            found.append(account.take_lasting(until, counted_at=0, now=until + 1))
    assert [each.amount for each in found if each] == [-1]
    assert (account.expected, account.differences) == (179, [])
