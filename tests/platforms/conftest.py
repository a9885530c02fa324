"""Each process that runs these tests starts Wine at most once."""

import pytest

from tests.platforms.wine import Wine


@pytest.fixture(scope="session")
def wine(tmp_path_factory):
    with Wine(tmp_path_factory.mktemp("wine")) as made:
        yield made
