from contextlib import ExitStack

import pytest

from tests.hub.cases.dimensions import Setting
from tests.hub.clock import clock
from tests.hub.created_twice.business import Business


@pytest.fixture(params=["one-hub", "sites"])
def business(request, tmp_path):
    with ExitStack() as stack:
        stack.enter_context(clock.made_virtual(seed=0))
        yield Business(Setting("natural-plain", layout=request.param), tmp_path, stack)
