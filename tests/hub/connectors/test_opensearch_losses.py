"""The OpenSearch connector after its index was edited by hand, deleted or replaced."""

import itertools
from dataclasses import replace

import opensearchpy
import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import documents
from crdtsync.hub.connectors.opensearch import indexes, writer
from tests.hub.connectors.test_opensearch import connect, delete, hub_file, put, write
from tests.hub.contract import SECONDS
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

NUMBERS = itertools.count()
MAPPINGS = {"properties": {"id": {"type": "keyword"}, "title": {"type": "text", "analyzer": "plain"}}}
DEFINITION = {"mappings": MAPPINGS, "settings": {"analysis": {"analyzer": {"plain": {"tokenizer": "standard"}}}}}


@pytest.fixture
def server(opensearch_server):
    return opensearch_server


@pytest.fixture
def index(server, monkeypatch):
    monkeypatch.setattr(indexes, "GRACE_SECONDS", 0)
    name = f"defined-{next(NUMBERS)}"
    server.request("PUT", name, {**DEFINITION, "aliases": {f"{name}-alias": {}}})
    return name


@pytest.fixture
def search(server, index):
    """A connector that has seen the index."""
    with connect(server.url, index) as connector:
        epoch(connector)
        yield connector


def epoch(search):
    return search.data_epoch(search.flows[0])


def mappings(server, index):
    return server.request("GET", f"{index}/_mapping")[index]["mappings"]


def test_a_repair_overrules_the_versions_of_edits_by_hand(server, index, search):
    write(search, *[put(key, 1000, title="right") for key in "abc"])
    by_hand = "version=5000&version_type=external"
    server.request("PUT", f"{index}/_doc/a?{by_hand}", {"title": "wrong"})
    server.request("DELETE", f"{index}/_doc/b?{by_hand}")
    server.request("PUT", f"{index}/_doc/c?{by_hand}", {"title": "wrong"})
    repairs = [put("a", 1001, title="right"), put("b", 1001, title="right"), delete("c", 2001)]
    assert write(search, *[replace(each, forced=True) for each in repairs]) == ["ok"] * 3
    assert server.documents(index) == {key: {"id": key, "title": "right"} for key in "ab"}


def test_a_version_from_the_far_future_stops_no_write(server, index, search):
    server.request("PUT", f"{index}/_doc/a?version={2**62}&version_type=external", {"title": "wrong"})
    write(search, put("a", 1000, title="right"))
    assert server.documents(index)["a"]["title"] == "right"


@pytest.mark.parametrize("suffix", ["", "-alias"])
def test_a_deleted_index_is_created_as_it_was(server, index, suffix, monkeypatch):
    with connect(server.url, index + suffix) as search:
        epochs = [epoch(search)]
        write(search, put("a", title="x"))
        assert epoch(search) == epochs[0]
        server.request("DELETE", index)
        epochs.append(epoch(search))
        with monkeypatch.context() as patient, pytest.raises(Unavailable, match="is gone"):
            patient.setattr(indexes, "GRACE_SECONDS", 3600)
            write(search, put("b"))
        assert write(search, put("b")) == ["ok"]
        assert len({*epochs, epoch(search)}) == 3
    assert mappings(server, index) == MAPPINGS and list(server.documents(f"{index}-alias")) == ["b"]


def test_an_index_that_is_deleted_just_before_a_batch_is_created_as_it_was(server, index, search, monkeypatch):
    send = writer.Batch.send
    with monkeypatch.context() as patch:
        patch.setattr(writer.Batch, "send", lambda batch: server.request("DELETE", index) and send(batch))
        write(search, put("a", title="x"))
    assert mappings(server, index) == MAPPINGS


def test_a_template_outranks_the_former_mapping(server, index, search):
    newer = {"properties": {"id": {"type": "keyword"}, "title": {"type": "keyword"}}}
    server.request("PUT", f"_index_template/{index}", {"index_patterns": [index], "template": {"mappings": newer}})
    server.request("DELETE", index)
    write(search, put("a", title="x"))
    assert mappings(server, index) == newer


def test_an_index_with_guessed_types_is_not_filled_until_they_are_accepted(server, index, search):
    server.request("DELETE", index)
    server.request("PUT", f"{index}/_doc/theirs", {"id": "theirs"})
    epoch(search)
    with pytest.raises(Unavailable, match="guesses its field types"):
        write(search, put("a"))
    server.request("PUT", f"{index}/_mapping", {"_meta": {"types": "guessed"}})
    write(search, put("a"))
    assert server.documents(index).keys() == {"theirs", "a"}


def test_a_removed_alias_does_not_become_an_index(server, index):
    with connect(server.url, f"{index}-alias") as search:
        epoch(search)
        server.request("DELETE", f"{index}/_alias/{index}-alias")
        with pytest.raises(Unavailable, match="put its alias back"):
            write(search, put("a"))


def test_a_scan_sees_unrefreshed_writes_in_pages_of_bounded_size(server, index, search, monkeypatch):
    monkeypatch.setattr(documents, "PAGE_BYTES", 2500)
    server.request("PUT", f"{index}/_settings", {"refresh_interval": "-1"})
    write(search, *[put(str(n), title="x" * 1000) for n in range(12)])
    assert [len(page.events) for page in search.scan(search.flows[0], None)] == [8, 2, 2]


def test_a_scan_that_may_miss_recent_writes_fails(server, index, search, monkeypatch):
    def forbidden(*_, **__):
        raise opensearchpy.AuthorizationException(403, "security_exception", {})

    monkeypatch.setattr(opensearchpy.client.IndicesClient, "refresh", forbidden)
    server.request("PUT", f"{index}/_settings", {"refresh_interval": "-1"})
    with pytest.raises(Unavailable, match="Allow the user to refresh"):
        list(search.scan(search.flows[0], None))


def test_deletions_work_on_a_server_that_refuses_settings_about_shards(server, index, monkeypatch):
    create = opensearchpy.client.IndicesClient.create

    def serverless(self, index, body):
        if "number_of_shards" in body["settings"]["index"]:
            raise opensearchpy.RequestError(400, "illegal_argument_exception", {})
        return create(self, index=index, body=body)

    monkeypatch.setattr(opensearchpy.client.IndicesClient, "create", serverless)
    with connect(server.url, index, system=f'tombstone_index = "{index}-tombstones"') as search:
        write(search, put("a"))
        assert write(search, delete("a", 2)) == ["ok"]
    assert server.documents(index) == {} and len(server.documents(f"{index}-tombstones")) == 1


def test_a_hub_restores_an_index_that_was_deleted_while_it_was_stopped(hub, server, index):
    text = hub_file(server.url, index)
    running = hub(text)
    running.node.update_many({f"product:{key}": {"title": "x"} for key in "abc"})
    until(lambda: len(server.documents(index)) == 3 and list(running.node.keys("~hub/notes/")), SECONDS)
    running.stop()
    server.request("DELETE", index)
    hub(text)
    until(lambda: len(server.documents(index)) == 3, SECONDS)
    assert mappings(server, index) == MAPPINGS
