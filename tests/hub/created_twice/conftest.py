from contextlib import ExitStack

import pytest

from tests.hub.cases.dimensions import Setting
from tests.hub.cases.servers import Servers
from tests.hub.clock import clock
from tests.hub.created_twice.business import LAYOUTS, Business, ServerBusiness


@pytest.fixture(scope="package")
def servers():
    with Servers() as started:
        yield started


@pytest.fixture(params=LAYOUTS)
def business(request, servers, tmp_path):
    setting = Setting.parse(f"natural-plain,{request.param}")
    with ExitStack() as stack:
        if setting.engine == "sqlite":
            stack.enter_context(clock.made_virtual(seed=0))
            yield Business(setting, tmp_path, stack)
        else:
            yield ServerBusiness(servers, setting, tmp_path, stack)
