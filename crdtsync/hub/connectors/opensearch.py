"""OpenSearch and Elasticsearch: bulk indexing with external versions.

A deletion removes the document, so that no search finds it.  The server forgets a deleted document's version after
a minute or a restart, and would then accept a late write.  So each deletion also leaves a tombstone in a hidden index,
and a batch is compared with the tombstones before it is sent.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from decimal import Decimal
from functools import cached_property
from itertools import islice
from typing import Annotated, Any
from urllib.parse import urlsplit

import msgspec
import opensearchpy
from opensearchpy import TransportError

from crdtsync.hub import expressions, jsontext
from crdtsync.hub.connector import Connector, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.documents import stored_event
from crdtsync.hub.connectors.httpclient import check_url, without_secrets
from crdtsync.hub.connectors.messages import record_of
from crdtsync.hub.spec import Flow, Table
from crdtsync.hub.tracing.context import batch_headers
from crdtsync.hub.units import Seconds

OK = Result()
PAGE = 1000
ID_BYTES_MAX = 512  # a longer id fails the entire request
INDEX_NAME = re.compile(r'(?![-_+]|\.\.?$)[^A-Z\\/*?"<>|,#:\s]{1,255}')
INDEX_ADVICE = 'must be the name of one index or alias, in lower case, without spaces or any of \\ / * ? " < > | , # :'
TOMBSTONES = {
    "settings": {"index": {"hidden": True, "number_of_shards": 1, "auto_expand_replicas": "0-1"}},
    "mappings": {"properties": {"deleted_at": {"type": "date", "format": "epoch_second"}}},
}
# Errors of an item that would fail every other item too, so that they are a reason to wait and not for dead letters.
INDEX_ERRORS = {
    "cluster_block_exception": "Free disk space, or lift the block.",
    "index_closed_exception": "Open the index.",
    "index_not_found_exception": "Create the index.",
    "security_exception": "Grant the user access to the index.",
    "unavailable_shards_exception": "Check the health of the cluster.",
}
ADVICE = {401: "Check `user` and `password`, or `api_key`.", 403: "Grant the user access to the index."}

_encode = msgspec.json.Encoder().encode


class OpenSearchSettings(Table, kw_only=True):
    url: Annotated[str, about("One node or a load balancer, with an optional path. `http://` only on loopback.")]
    user: Annotated[str, about("The user for basic authentication.")] = ""
    password: Annotated[str, about("The password of `user`.")] = ""
    api_key: Annotated[str, about("The `encoded` value of an Elasticsearch API key.")] = ""
    ca_file: Annotated[str, about("The authority of the server's certificate.", default="public authorities")] = ""
    insecure: Annotated[bool, about("Allows `http://` beyond loopback.")] = False
    timeout: Annotated[Seconds, about("The limit for each request.")] = Seconds(30)
    request_bytes_max: Annotated[
        int, msgspec.Meta(ge=1024), about("Larger batches are split, and a larger document is rejected.")
    ] = 5 << 20
    tombstone_index: Annotated[str, about("The hidden index of deleted keys. See [Deletions](#deletions).")] = (
        "crdtsync-tombstones"
    )

    def __post_init__(self) -> None:
        check_url("url", self.url, insecure=self.insecure)
        if urlsplit(self.url).username is not None:
            raise ValueError("Move the credentials from `url` to `user` and `password`")
        if bool(self.user) != bool(self.password) or (self.user and self.api_key):
            raise ValueError("Set either `user` and `password`, or `api_key`")
        if not self.timeout:
            raise ValueError("`timeout` must be above zero")
        if not INDEX_NAME.fullmatch(self.tombstone_index):
            raise ValueError(f"`tombstone_index` {INDEX_ADVICE}")

    @property
    def headers(self) -> dict[str, str]:
        if self.user:  # the library would encode a password as Latin-1, and the servers expect UTF-8
            return {"authorization": "Basic " + b64encode(f"{self.user}:{self.password}".encode()).decode()}
        return {"authorization": f"ApiKey {self.api_key.strip()}"} if self.api_key else {}


class ExactJson(opensearchpy.JSONSerializer):
    def loads(self, s: str) -> Any:
        return jsontext.loads(s)


class QuietConnection(opensearchpy.Urllib3HttpConnection):
    """The library logs every request, with the documents at the debug level.  The hub reports failures itself."""

    def log_request_success(self, *arguments: Any, **keywords: Any) -> None:
        pass

    def log_request_fail(self, *arguments: Any, **keywords: Any) -> None:
        pass


class OpenSearch(Connector):
    Settings = OpenSearchSettings

    has_tombstone_index = False

    @cached_property
    def client(self) -> Any:
        settings, url = self.settings, urlsplit(self.settings.url)
        secure = url.scheme == "https"
        return opensearchpy.OpenSearch(
            [{"host": url.hostname, "port": url.port or (443 if secure else 80), "url_prefix": url.path}],
            use_ssl=secure,
            ca_certs=str(self.folder / settings.ca_file) if settings.ca_file else None,
            headers=settings.headers,
            timeout=settings.timeout,
            max_retries=0,
            connection_class=QuietConnection,
            serializer=ExactJson(),
        )

    @contextmanager
    def _requests(self) -> Iterator[None]:
        """Turn the failure of a request into Unavailable."""
        try:
            yield
        except opensearchpy.ConnectionError as error:
            raise self._failure(str(error.info), "Check `url` and `ca_file`, and that the server runs.") from None
        except TransportError as error:
            status = int(error.status_code)
            reason = _reason(error.info.get("error")) if isinstance(error.info, dict) else error.error[:200]
            raise self._failure(f"HTTP {status} {reason}", ADVICE.get(status, "")) from None
        except (opensearchpy.OpenSearchException, opensearchpy.ImproperlyConfigured) as error:
            raise self._failure(str(error)[:200], "") from None

    def _failure(self, reason: str, advice: str) -> Unavailable:
        where = f"{self.system.type} at {without_secrets(self.settings.url)}"
        return Unavailable(f"{where} failed: {reason.strip().rstrip('.')}. {advice}".strip())

    def validate(self) -> list[Problem]:
        problems = []
        for flow in self.flows:
            if flow.inbound:
                problems.append(Problem('An index cannot be a source. Use direction = "out".', flow, "direction"))
            if not INDEX_NAME.fullmatch(_index(flow)):
                problems.append(Problem(f"`resource` {INDEX_ADVICE}", flow, "resource"))
            if not flow.creates:
                problems.append(Problem("Indexing always creates documents. Remove `creates`.", flow, "creates"))
            if next(other for other in self.flows if _index(other) == _index(flow)).entity != flow.entity:
                message = "Two entities in one index would overwrite each other where their keys are equal."
                problems.append(Problem(f"{message} Give each its own `resource`.", flow, "resource"))
        return problems

    def check(self) -> list[Problem]:
        with self._requests():
            self._tombstones(["check"])
            return [problem for flow in self.flows for problem in self._check_mapping(flow)]

    def _check_mapping(self, flow: Flow) -> Iterator[Problem]:
        try:
            indexes = self.client.indices.get_mapping(index=_index(flow))
        except opensearchpy.NotFoundError:
            message = f"The index {_index(flow)} does not exist. The server will create it and guess the field types."
            yield Problem(f"{message} To choose them, create it first.", flow, "resource", warning=True)
            return
        written = [path for field, path in flow.map.items() if field not in flow.read_only]
        names = {name for path in (*flow.key_paths, *written) for name in (expressions.plain_path(path) or ())[:1]}
        for index, found in indexes.items():
            mapping = found["mappings"]
            if mapping.get("dynamic") == "strict" and (missing := sorted(names - set(mapping.get("properties", ())))):
                yield Problem(f"The strict mapping of {index} lacks {', '.join(missing)}. Add them.", flow, "map")

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        index, results = _index(flow), [OK] * len(writes)
        ids = [hashlib.sha256(f"{index}/{write.key}".encode()).hexdigest()[:32] for write in writes]
        with self._requests():
            deleted = self._tombstones([id for id, write in zip(ids, writes, strict=True) if not write.deleted])
            items = []
            for place, (write, id) in enumerate(zip(writes, ids, strict=True)):
                if deleted.get(id, -1) > write.version:
                    continue
                try:
                    items.append((place, self._actions(index, write, id)))
                except (TypeError, ValueError) as error:
                    results[place] = Result("rejected", f"The record cannot be indexed: {error}")
            for chunk in _chunks(items, self.settings.request_bytes_max):
                for place, result in self._bulk(flow, chunk):
                    results[place] = result
        return results

    def _actions(self, index: str, write: Write, tombstone: str) -> list[bytes]:
        """The actions of a bulk request for one write.  Raises TypeError or ValueError."""
        if not 0 < len(write.key.encode()) <= ID_BYTES_MAX:
            if write.deleted:
                return []
            raise ValueError(f"its key must have 1 to {ID_BYTES_MAX} bytes.")
        # An equal version is accepted, so that a backfill can rewrite a document after the flow's `map` has changed.
        target = {"_index": index, "_id": write.key, "version": write.version, "version_type": "external_gte"}
        if write.deleted:
            self._create_tombstone_index()
            marker = {**target, "_index": self.settings.tombstone_index, "_id": tombstone}
            return [_lines({"index": marker}, {"deleted_at": int(write.time)}), _lines({"delete": target})]
        action = _lines({"index": target}, _with_numbers(record_of(write)))
        if len(action) > self.settings.request_bytes_max:
            raise ValueError(f"it has {len(action):,} bytes. Raise `request_bytes_max`.")
        return [action]

    def _bulk(self, flow: Flow, items: list[tuple[int, list[bytes]]]) -> Iterator[tuple[int, Result]]:
        """Send one request, and yield the failures."""
        places = [place for place, actions in items for _ in actions]
        body = b"".join(action for _, actions in items for action in actions)
        trace = batch_headers.get()
        try:
            response = self.client.bulk(body=body, headers=trace, filter_path="items.*.status,items.*.error")
        except TransportError as error:
            if error.status_code != 413:
                raise
            if len(items) == 1:
                yield places[0], Result("rejected", f"The server refuses a request of {len(body):,} bytes.")
            else:
                yield from self._bulk(flow, items[: len(items) // 2])
                yield from self._bulk(flow, items[len(items) // 2 :])
            return
        for place, item in zip(places, response["items"], strict=True):
            (outcome,) = item.values()
            status, problem = outcome["status"], outcome.get("error")
            if not problem or status == 409:  # the index has a later version
                continue
            if advice := INDEX_ERRORS.get(problem.get("type")):
                raise self._failure(_reason(problem), advice)
            reason = problem.get("type", "") if flow.pii else _reason(problem)  # a reason quotes the value
            yield place, Result("retry" if status == 429 or status >= 500 else "rejected", reason)

    def _tombstones(self, ids: list[str]) -> dict[str, int]:
        """The versions of those tombstones that exist."""
        versions = {}
        for start in range(0, len(ids), PAGE):
            response = self.client.mget(
                index=self.settings.tombstone_index,
                body={"ids": ids[start : start + PAGE]},
                _source="false",
                filter_path="docs._id,docs._version,docs.error.type,docs.error.reason",
            )
            for found in response["docs"]:
                if "_version" in found:
                    versions[found["_id"]] = found["_version"]
                elif "error" in found and found["error"]["type"] != "index_not_found_exception":
                    raise self._failure(_reason(found["error"]), INDEX_ERRORS.get(found["error"]["type"], ""))
        return versions

    def _create_tombstone_index(self) -> None:
        if not self.has_tombstone_index and not self.client.indices.exists(index=self.settings.tombstone_index):
            try:
                self.client.indices.create(index=self.settings.tombstone_index, body=TOMBSTONES)
            except TransportError as error:
                if error.error != "resource_already_exists_exception":
                    raise
        self.has_tombstone_index = True

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        """A scroll cannot be resumed, so an interrupted scan starts again."""
        index = _index(flow)
        with self._requests():
            if not self.client.indices.exists(index=index):
                return
            self.client.indices.refresh(index=index, ignore=403)  # without it the last second's writes are missing
            total = self.client.count(index=index)["count"]
            with closing(opensearchpy.helpers.scan(self.client, index=index, size=PAGE)) as hits:
                while page := list(islice(hits, PAGE)):
                    yield Page([stored_event(flow, hit["_id"], hit.get("_source")) for hit in page], total=total)

    def close(self) -> None:
        if client := self.__dict__.pop("client", None):
            client.close()


def _index(flow: Flow) -> str:
    return flow.resource or flow.entity.lower()


def _lines(*values: Any) -> bytes:
    return b"".join([_encode(value) + b"\n" for value in values])


def _with_numbers(value: Any) -> Any:
    """Decimals as JSON numbers.  Each has a fraction, or a first price of 25 would make the field an integer."""
    if isinstance(value, dict):
        return {name: _with_numbers(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_numbers(item) for item in value]
    if not isinstance(value, Decimal):
        return value
    if not value.is_finite():
        raise ValueError(f"{value} is not a number that an index can hold.")
    text = str(value)
    return msgspec.Raw(f"{text}.0" if text.lstrip("-").isdigit() else text)


def _chunks(items: list[tuple[int, list[bytes]]], bytes_max: int) -> Iterator[list[tuple[int, list[bytes]]]]:
    chunk: list[tuple[int, list[bytes]]] = []
    size = 0
    for place, actions in items:
        more = sum(map(len, actions))
        if chunk and size + more > bytes_max:
            yield chunk
            chunk, size = [], 0
        if actions:
            chunk.append((place, actions))
            size += more
    if chunk:
        yield chunk


def _reason(error: Any) -> str:
    """The server's description of an error, with its cause."""
    if not isinstance(error, dict):
        return str(error or "")
    cause = f" ({error['caused_by'].get('reason')})" if "caused_by" in error else ""
    return f"{error.get('type')}: {error.get('reason')}{cause}"[:500]
