from contextlib import ExitStack, closing

import pytest

from tests.hub.kinds.conftest import connect, database

__all__ = ["connect", "database"]


@pytest.fixture
def webhooks():
    """`webhooks()` starts one."""
    from tests.hub.alerts.receivers import Webhook

    with ExitStack() as cleanup:
        yield lambda: cleanup.enter_context(closing(Webhook()))


@pytest.fixture
def mailbox():
    from tests.hub.alerts.receivers import Mailbox

    with closing(Mailbox()) as found:
        yield found
