import pytest

from tests.hub.subsets.chain import Chain

MIXED = ["postgres mariadb sqlite", "mariadb postgres postgres"]


@pytest.fixture
def chain(hub, tmp_path, request):
    return Chain(hub, tmp_path, request)


@pytest.fixture(params=["sqlite sqlite sqlite", *(pytest.param(each, marks=pytest.mark.long) for each in MIXED)])
def kinds(request):
    """The kinds of the office's database and of the branches'."""
    return request.param.split()
