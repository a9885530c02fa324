"""Redis and OpenSearch as the administrator uses them.  Each reports the records that were deleted from it."""

import json

from tests.hub.careless.model import Row


def _row(document):
    return Row(*map(document.get, Row._fields))


class Cache:
    """Redis announces each deletion.  A flush announces none."""

    is_open = True

    def __init__(self, server):
        self.settings, self._client = {"type": "redis", "url": server.url}, server.client
        self._client.flushall()
        self._client.config_set("notify-keyspace-events", "Eg")
        self._announcements = self._client.pubsub()
        self._announcements.subscribe("__keyevent@0__:del")

    def close(self):
        self._announcements.close()
        self._client.config_set("notify-keyspace-events", "")

    def rows(self, entity):
        names = self._client.keys(f"{entity}:*")
        found = zip(names, self._client.mget(names) if names else [], strict=True)
        return {name.partition(":")[2]: _row(json.loads(text)) for name, text in found if text}

    def deletions(self):
        messages = iter(self._announcements.get_message, None)
        names = [message["data"].partition(":") for message in messages if message["type"] == "message"]
        return [(entity, key, None) for entity, _, key in names]

    def edit_by_hand(self, entity, changed, deleted):
        for key, row in changed.items():
            self._client.set(f"{entity}:{key}", json.dumps({"id": key, **row._asdict()}))
        for key in deleted:  # a key that moves to another database is not announced as deleted
            self._client.move(f"{entity}:{key}", 1)

    def flush(self):
        self._client.flushall()


class Search:
    """OpenSearch has no log of deletions, so each look compares the documents with those of the last."""

    is_open = True

    def __init__(self, server, index):
        self.settings, self.index, self._server = {"type": "opensearch", "url": server.url}, index, server
        self._last = {}
        self.create_index()

    def close(self):
        self.delete_index()

    def create_index(self):
        self._server.request("PUT", self.index, {"settings": {"number_of_replicas": 0, "translog.durability": "async"}})

    def delete_index(self):
        self._server.request("DELETE", self.index)
        self._last = {}

    def rows(self, entity):
        rows = {key: _row(document) for key, document in self._server.documents(self.index).items()}
        self._last = rows | self._last
        return rows

    def deletions(self):
        """It gets the documents by id, which needs no refresh."""
        if not self._last:
            return []
        documents = self._server.request("POST", f"{self.index}/_mget", {"ids": list(self._last)})["docs"]
        self._last |= {each["_id"]: _row(each["_source"]) for each in documents if each.get("found")}
        gone = [each["_id"] for each in documents if each.get("found") is False]
        return [("product", key, self._last.pop(key).serial) for key in gone]

    def edit_by_hand(self, entity, changed, deleted):
        for key, row in changed.items():
            self._server.request("PUT", f"{self.index}/_doc/{key}", {"id": key, **row._asdict()})
        for key in deleted:
            self._server.request("DELETE", f"{self.index}/_doc/{key}")
            self._last.pop(key, None)
