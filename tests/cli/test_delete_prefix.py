"""`crdtsync delete --prefix` and `--all`."""

import io
import json

import pytest

import crdtsync
from tests.cli.running import call

KEYS = ["flag", "session:1", "session:2"]


@pytest.fixture
def node(monkeypatch):
    with crdtsync.open(None) as node, crdtsync.serve(node, stop_grace=0.1) as server:
        monkeypatch.setenv("CRDTSYNC_NODE", server.address)
        node.set_many(KEYS, [1, 2, 3])
        yield node


@pytest.mark.parametrize(("answer", "code", "left"), [("y\n", 0, ["flag"]), ("n\n", 2, KEYS), ("", 2, KEYS)])
def test_it_asks_with_the_count(node, monkeypatch, answer, code, left):
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    done = call("delete", "--prefix", "session:")
    assert "Delete 2 keys with the prefix 'session:' from the bucket 'default'?" in done.err
    assert (done.code, list(node.keys())) == (code, left)
    assert ("--yes" if code else "Deleted 2 keys.") in done.err


def test_it_does_not_ask_with_yes_or_without_a_match(node):
    assert call("delete", "--prefix", "nothing").err == "Deleted 0 keys.\n"
    done = call("delete", "--all", "--yes", "--sync", "--output", "json")
    assert json.loads(done.out)["deleted"] == 3 and not list(node.keys())


@pytest.mark.parametrize(
    "arguments",
    [[], ["--prefix", ""], ["flag", "--prefix", "s"], ["flag", "--all"], ["--prefix", "s", "--type", "flag"]],
)
def test_an_unclear_selection_deletes_nothing(node, arguments):
    assert call("delete", "--yes", *arguments).code == 2
    assert list(node.keys()) == KEYS
