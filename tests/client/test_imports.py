"""The import rules of the client's subpackages."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.test_style import PACKAGE, covered, imports


@pytest.mark.parametrize(
    ("package", "banned"),
    [
        ("core", {"client.sync", "client.aio", "grpc", "asyncio"}),
        ("sync", {"client.aio", "asyncio"}),
        ("aio", {"client.sync"}),
    ],
)
def test_subpackages_stay_independent(package: str, banned: set[str]) -> None:
    paths = list((PACKAGE / "client" / package).glob("*.py"))
    assert paths
    assert [(path.name, name) for path in paths for _, name in imports(path) if covered(name, banned)] == []


@pytest.mark.long
def test_the_asyncio_client_is_loaded_on_demand() -> None:
    code = (
        "import sys, crdtsync.client; assert 'crdtsync.client.aio' not in sys.modules; "
        "from crdtsync.client.aio import AsyncBucket, AsyncClient, connect; "
        "assert (crdtsync.aio.AsyncBucket, crdtsync.aio.AsyncClient) == (AsyncBucket, AsyncClient)"
    )
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)


def test_a_node_and_a_client_without_tls_load_no_library_for_it() -> None:
    code = """
import sys, crdtsync
assert "psutil" not in sys.modules
with crdtsync.open(None, listen="127.0.0.1:0") as node, crdtsync.serve(node) as server:
    with crdtsync.connect(server.address) as client:
        client.flag("f").enable()
assert not {"cryptography", "urllib3"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)
