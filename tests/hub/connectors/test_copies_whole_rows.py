"""What a cache, an index and a graph say about who they are, and how their records are saved and put back."""

import json
import time
from decimal import Decimal

import pytest

from crdtsync.hub import Mark, Unavailable, Write
from crdtsync.hub.connectors.opensearch import identity as cluster_identity
from crdtsync.hub.connectors.redis import identity as cache_identity
from crdtsync.hub.kit import codec
from tests.hub.connectors import test_neo4j as graphs
from tests.hub.connectors import test_opensearch as indexes
from tests.hub.connectors import test_redis as caches
from tests.hub.servers.neo4j import graph_server  # noqa: F401
from tests.hub.servers.redis import redis_server  # noqa: F401

WRITE_THROUGH = 'mode = "write-through"'

index = indexes.index


def stored(content):
    return codec.unpack(codec.pack(content))


def look_up(connector, *writes):
    return connector.look_up(connector.flows[0], writes)


def put_back(connector, rows):
    return [result.status for result in connector.put_back(connector.flows[0], [stored(row.content) for row in rows])]


class TestRedis:
    @pytest.fixture
    def server(self, redis_server):  # noqa: F811
        redis_server.client.flushall()
        return redis_server

    def test_it_is_empty_while_it_has_none_of_the_flows_keys(self, server):
        server.client.set("session:1", "x")
        with caches.connect(server.url, WRITE_THROUGH) as cache:
            assert cache.identity().is_empty and not cache.can("leave_mark")
            caches.write(cache, caches.put("a"))
            assert not cache.identity().is_empty
            assert server.password not in repr(cache.identity())

    def test_a_server_that_is_too_large_to_look_through_is_not_empty(self, server, monkeypatch):
        monkeypatch.setattr(cache_identity, "SCAN_STEPS_MAX", 1)
        server.client.mset({f"session:{number}": "x" for number in range(5000)})
        with caches.connect(server.url, WRITE_THROUGH) as cache:
            assert not cache.identity().is_empty

    def test_another_database_of_the_server_is_another_cache(self, server):
        found = []
        for database in ("", "/0", "/1"):
            with caches.connect(server.url + database, WRITE_THROUGH) as cache:
                found.append(cache.identity())
        assert found[0] == found[1]
        assert found[0].address != found[2].address and found[0].instance != found[2].instance

    def test_a_user_who_may_only_write_keeps_working(self, server):
        server.client.execute_command("ACL SETUSER writer reset on >secret ~product:* +@connection +@write")
        with caches.connect(f"redis://writer:secret@127.0.0.1:{server.port}", WRITE_THROUGH) as cache:
            found = cache.identity()
            assert (found.is_empty, found.instance) == (False, "")
            with pytest.raises(NotImplementedError):
                look_up(cache, caches.put("a"))
            assert caches.write(cache, caches.put("a")) == ["ok"]

    def test_keys_of_any_type_come_back_with_their_expiry(self, server):
        client = server.client
        client.set("product:a", json.dumps({"title": "Theirs", "extra": 1}), ex=3600)
        client.hset("product:b", mapping={"x": "1"})
        client.rpush("product:c", "one", "two")
        writes = [caches.put(key, title="Ours") for key in "abcd"]
        with caches.connect(server.url, WRITE_THROUGH) as cache:
            *rows, absent = look_up(cache, *writes)
            assert [row.data for row in rows] == [{"id": "a", "title": "Theirs", "extra": 1}, {"id": "b"}, {"id": "c"}]
            assert absent is None
            caches.write(cache, *writes)
            assert put_back(cache, rows) == put_back(cache, rows) == ["ok"] * 3
        assert json.loads(client.get("product:a")) == {"title": "Theirs", "extra": 1}
        assert 0 < client.ttl("product:a") <= 3600 and client.ttl("product:b") == -1
        assert client.hgetall("product:b") == {"x": "1"} and client.lrange("product:c", 0, -1) == ["one", "two"]

    def test_a_flow_that_invalidates_destroys_nothing(self, server):
        with caches.connect(server.url) as cache:
            assert cache.can("identity") and not cache.can("look_up")


@pytest.mark.long
class TestOpenSearch:
    @pytest.fixture
    def server(self, opensearch_server):
        return opensearch_server

    @pytest.mark.long
    def test_no_search_finds_a_mark_and_it_outlasts_the_index(self, server, index):
        mark = Mark("hub", "a/b", 3)
        with indexes.connect(server.url, index) as search:
            assert search.identity().is_empty and search.leave_mark(mark)
            indexes.write(search, indexes.put("a"))
            assert server.documents(index).keys() == {"a"} and not search.identity().is_empty
            server.request("POST", "crdtsync-tombstones/_refresh")
            assert server.request("GET", "_count?q=_exists_:marks")["count"] == 0
            server.request("DELETE", index)
            found = search.identity()
        assert found.is_empty and mark in found.marks
        assert found.ids == {"cluster": server.request("GET", "")["cluster_uuid"]}

    def test_a_mark_that_the_cluster_refuses_is_no_failure(self, server, index):
        server.request("PUT", f"{index}-marks", {"settings": {"index.blocks.write": True}})
        with indexes.connect(server.url, index, system=f'tombstone_index = "{index}-marks"') as search:
            assert not search.leave_mark(Mark("hub", "search", 1))

    def test_an_instance_does_not_write_to_a_cluster_that_has_taken_over_the_address(self, server, index, monkeypatch):
        monkeypatch.setattr(cluster_identity, "TRUST_SECONDS", 0)
        with indexes.connect(server.url, index) as search:
            search.identity()
            monkeypatch.setattr(search._server.client, "info", lambda: {"cluster_uuid": "another"})
            with pytest.raises(Unavailable, match="Another cluster answers"):
                indexes.write(search, indexes.put("a"))
        assert server.documents(index) == {}

    @pytest.mark.long
    def test_documents_come_back_whole_and_hold_up_no_later_write(self, server, index):
        theirs = {"title": "Theirs", "price": 2.5, "extra": {"tags": ["x"]}}
        for key in "ab":
            server.request("PUT", f"{index}/_doc/{key}", theirs)
        now = int(time.time() * 1e6)
        writes = [indexes.put("a", now, title="Ours"), indexes.delete("b", now), indexes.put("c", now)]
        with indexes.connect(server.url, index) as search:
            *rows, absent = look_up(search, *writes)
            assert absent is None and rows[0].data == theirs | {"id": "a", "price": Decimal("2.5")}
            indexes.write(search, *writes[:2])
            assert put_back(search, rows) == put_back(search, rows) == ["ok", "ok"]
            assert server.documents(index) == {"a": theirs, "b": theirs}
            indexes.write(search, indexes.put("a", now + 1, title="Later"), indexes.delete("b", now + 1))
        assert server.documents(index) == {"a": {"id": "a", "title": "Later"}}

    def test_an_index_that_does_not_exist_has_no_rows(self, server, index):
        with indexes.connect(server.url, index) as search:
            assert look_up(search, indexes.put("a"), indexes.put("k" * 513)) == [None, None]


@pytest.mark.long
class TestNeo4j:
    @pytest.fixture
    def server(self, graph_server):  # noqa: F811
        graph_server.run("MATCH (n) DETACH DELETE n")
        return graph_server

    @pytest.fixture
    def graph(self, server):
        with graphs.connect(server.url, graphs.flow("person"), graphs.login()) as connector:
            yield connector

    def deletions(self, graph, *keys):
        """What the hub would save, after the deletions have been made."""
        flow, writes = graph.flows[0], [Write(key, {"id": key}, {}, {}, deleted=True) for key in keys]
        rows, pages = graph.look_up(flow, writes), list(graph.cascaded_rows(flow, writes))
        assert sum(sum(row.cascade.values()) for row in rows) == sum(page.count for page in pages)
        graph.write(flow, writes)
        return rows, pages

    def test_nodes_come_back_with_the_relationships_that_others_have_added(self, server, graph):
        graphs.write(graph, "person", "1", name="Ada")
        graphs.write(graph, "person", "2", bossId=1)
        graphs.write(graph, "person", "3", bossId=2)
        both = "MATCH (a:person {id: '1'}), (b:person {id: '2'})"
        server.run(f"{both} SET a.note = 'theirs', a:Founder CREATE (a)-[:KNOWS {{since: 1990}}]->(b)")
        server.run(f"{both} CREATE (c:Club {{name: 'Chess'}}), (c)-[:HAS]->(a), (c)-[:HAS]->(a), (b)-[:ADMIRES]->(b)")

        def everything():
            nodes = server.run("MATCH (n:person) RETURN n.id, labels(n), n.note")
            edges = server.run("MATCH (a)-[r]->(b) RETURN coalesce(a.id, a.name), type(r), r.since, b.id")
            return sorted((id, sorted(labels), note) for id, labels, note in nodes), sorted(edges, key=repr)

        before = everything()
        rows, pages = self.deletions(graph, "1", "2")
        assert [row.cascade for row in rows] == [{"relationships": 3}, {"relationships": 1}]
        assert everything() == ([("3", ["person"], None)], [])
        for _ in range(2):
            assert set(put_back(graph, [*pages, *rows])) == {"ok"}
            assert everything() == before

    def test_a_relationship_is_not_attached_to_a_node_that_is_another_now(self, server, graph):
        graphs.write(graph, "person", "1")
        server.run("MATCH (a:person) CREATE (:Club {name: 'Chess'})-[:HAS]->(a)")
        rows, pages = self.deletions(graph, "1")
        server.run("MATCH (c:Club) SET c.name = 'Go'")
        assert put_back(graph, [*rows, *pages]) == ["ok", "rejected"]
        assert graphs.relationships(server) == []
