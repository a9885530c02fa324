"""examples/likes.py under uvicorn, with a node in each of two workers."""

import pytest

import crdtsync
from tests.examples.test_shop import connect, running
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


def like(url, user):
    with connect(url) as browser:
        return browser.put(f"/pages/home/likes/{user}").raise_for_status().json()


def test_it_runs_as_a_script(tmp_path):
    with running(["examples/likes.py", "0"], tmp_path / "log") as url:
        assert [like(url, "ada") for _ in range(5)] == [1] * 5


def test_the_workers_go_on_while_the_server_is_down(tmp_path):
    command = ["-m", "uvicorn", "--app-dir", "examples", "likes:app", "--workers", "2", "--port", "0"]
    with crdtsync.open(tmp_path / "server", listen="127.0.0.1:0") as server:
        address = server.address
        with running(command, tmp_path / "log", LIKES_JOIN=address, LIKES_DATA=str(tmp_path)) as url:
            like(url, "ada")
            until(lambda: server.get("likes:home") == {"ada"}, 60)
            server.close()
            users = {f"user-{number}" for number in range(10)}
            assert all(like(url, user) for user in users)
            with crdtsync.open(tmp_path / "server", listen=address) as again:
                until(lambda: again.get("likes:home") == {"ada", *users}, 120)
    assert sorted(path.name for path in tmp_path.glob("worker-*")) == ["worker-0", "worker-1"]
