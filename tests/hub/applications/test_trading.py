"""Each application trades at two sites, from the file that `hub init --two-way` writes, while the hub is killed."""

import pytest

from tests.lengths import long_share

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]
# A short run starts each application in one of the two ways.
EMPTY = long_share(["sideshow", "oscar", "tryton", "pagila"], at_least=2)
RESTORED = long_share(["pagila", "tryton", "oscar", "sideshow"], at_least=2)


@pytest.mark.parametrize("application", EMPTY)
def test_from_an_empty_database(business, application):
    firm = business(application, "empty")
    firm.interrupt()  # in the first copy
    firm.connect()
    firm.work(days=2)
    firm.check()


@pytest.mark.parametrize("application", RESTORED)
def test_from_a_restored_dump(business, application):
    firm = business(application, "restored")
    firm.connect()
    firm.work(days=1)
    firm.check()
    if application == "tryton":  # here, since connecting its databases once more would take minutes
        post_invoices(firm)


def post_invoices(firm):
    """Their numbers come from a counter in a table.  The guide warns that two can be the same."""
    main, branch = firm.main.program, firm.branch.program
    assert main.post_invoice("first") == "1"
    firm.await_equal()
    assert branch.post_invoice("main0a") == "2"
    firm.await_equal()

    firm.kill_hub()
    assert main.post_invoice("main0b") == branch.post_invoice("branch0b") == "3"
    firm.start_hub()
    firm.await_equal()
