from contextlib import ExitStack

import pytest

from tests.hub.relay.company import Company


@pytest.fixture
def stack():
    """It ends after the hubs."""
    with ExitStack() as made:
        yield made


@pytest.fixture
def company(stack, hub, tmp_path):
    """`company(count)` starts an office with so many branches."""
    return lambda count=2, **options: Company(tmp_path, stack, hub, count, **options)
