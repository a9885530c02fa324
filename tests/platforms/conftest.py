"""Each process that runs these tests starts Wine at most once."""

import pytest

from tests.platforms.wine import Wine
from tests.platforms.zig import compile_for_windows


@pytest.fixture(scope="session")
def wine(tmp_path_factory):
    with Wine(tmp_path_factory.mktemp("wine")) as made:
        compile_for_windows(tmp_path_factory.mktemp("build"))
        yield made
