import pytest

from tests.hub.counter_starts.sites import Sites


@pytest.fixture
def sites(hub, tmp_path, request):
    return Sites(hub, tmp_path, request)
