"""examples/saga.py.  The sagas themselves are tested in tests/hub/sagas."""

import pytest

from examples import saga


@pytest.mark.long
def test_it_runs_as_a_script(capsys):
    saga.main()
    assert capsys.readouterr().out.splitlines() == [
        "order 1 is completed; in effect: reserve, pay, ship",
        "order 2 is compensated; in effect: nothing",
        "order 3 is compensated; in effect: nothing",
    ]
