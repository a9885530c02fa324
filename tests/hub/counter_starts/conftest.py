import pytest

from tests.hub.counter_starts.sites import Sites


@pytest.fixture
def sites(hub, tmp_path, request):
    return Sites(hub, tmp_path, request)


@pytest.fixture(params=["sqlite", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("postgres", "mariadb"))])
def kind(request):
    return request.param
