"""Run each kernel test on both implementations. A missing compiled extension fails the test instead of skipping it."""

from __future__ import annotations

from typing import Any

import pytest

from tests.laws import implementations, load


@pytest.fixture(scope="session", params=implementations())
def kernels(request: pytest.FixtureRequest) -> Any:
    return load(request.param)
