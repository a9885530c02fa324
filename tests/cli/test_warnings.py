"""Commands point out what an operator could otherwise miss: a dead member, and a second object under a key."""

from __future__ import annotations

import json

import pytest

import crdtsync
from tests.cli.conftest import Run
from tests.cli.running import call
from tests.security.support import open_node
from tests.system.integration.waiting import until


def test_members_shows_a_dead_member_as_down() -> None:
    with open_node(None, name="a") as a, crdtsync.serve(a, serve="", admin="127.0.0.1:0") as server:

        def listed() -> list[tuple[str, str]]:
            rows = json.loads(call("members", "--node", server.admin_address, "-o", "json").out)
            return [(row["state"], row["connection"]) for row in rows]

        with open_node(None, name="b", join=a.address):
            until(lambda: listed() == [("member", "this node"), ("member", "up")], what="b is up")
        until(lambda: listed()[1] == ("member", "down"), what="b is down")
        assert call("members", "--node", server.admin_address).out.split()[-1] == "down"


@pytest.mark.long
def test_a_write_beside_another_type_warns(run: Run) -> None:
    assert run("incr", "stock", "5") == (0, "", "")
    done = run("set", "stock", "7")
    assert (done.code, done.out) == (0, "")
    assert "stock also holds a separate pncounter" in done.err
    assert "separate lwwregister" in run("incr", "stock").err
    assert run("delete", "stock", "--type", "pncounter").code == 0
    assert run("set", "stock", "8") == (0, "", "")
