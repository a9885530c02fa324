"""examples/likes.py under uvicorn, with two workers on a shared directory."""

import pytest

import crdtsync
from crdtsync.devtools.ports import free_address
from tests.examples.test_shop import connect, running
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


def call(url, method, path):
    """Make a request on a new connection, which any worker may take."""
    with connect(url) as browser:
        return browser.request(method, f"/pages/home/{path}").raise_for_status().json()


def test_it_runs_as_a_script_and_each_worker_sees_every_write(tmp_path):
    with running(["examples/likes.py", "0"], tmp_path / "log") as url:
        assert [call(url, "PUT", "likes/ada") for _ in range(5)] == [1] * 5
        assert [call(url, "POST", "views") for _ in range(50)] == [*range(1, 51)]


def test_it_goes_on_while_the_other_replica_is_down(tmp_path):
    command = ["-m", "uvicorn", "--app-dir", "examples", "likes:app", "--workers", "2", "--port", "0"]
    address = free_address()
    settings = {"LIKES_DATA": str(tmp_path / "data"), "LIKES_LISTEN": free_address(), "LIKES_JOIN": address}
    with (
        crdtsync.open(tmp_path / "other", listen=address) as other,
        running(command, tmp_path / "log", **settings) as url,
    ):
        other.orset("likes:home").add("ada")
        until(lambda: call(url, "GET", "likes") == 1, 60)
        other.close()
        users = ["bob", "cy", "dee"]
        assert [call(url, "PUT", f"likes/{user}") for user in users] == [2, 3, 4]
        with crdtsync.open(tmp_path / "other", listen=address) as again:
            until(lambda: again.get("likes:home") == {"ada", *users}, 120)
            assert len(again.members()) == 2
