"""Fuzz targets for input from outside the cluster: files, replies to clients, certificates and HTTP.

Each target takes bytes and suppresses the typed errors that are expected, so any exception is a failure.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import socket
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

import grpc
import msgspec
from prometheus_client import CollectorRegistry

import crdtsync
from crdtsync.backup import framing, verify
from crdtsync.backup.reader import Backup
from crdtsync.client.core import decode, failures
from crdtsync.daemon.settings.sources import gather, problems
from crdtsync.daemon.settings.table import settings
from crdtsync.errors import (
    BackupDamaged,
    BackupMismatch,
    BadFrame,
    CertificateError,
    CrdtsyncError,
    InvalidValue,
    UnsupportedFormat,
    ValueTooLarge,
)
from crdtsync.files.dump import checkpoint
from crdtsync.files.dump.source import Options, open_source
from crdtsync.rows import jsonform
from crdtsync.rows.keys import Place
from crdtsync.security.identity import Identity, identity_of, parse_uri
from crdtsync.security.inspection import inspect
from crdtsync.security.keypair import Paths, load
from crdtsync.transport.pb import admin_pb2 as admin
from crdtsync.transport.pb import data_pb2 as pb
from crdtsync.web.metrics.server import MetricsServer
from tests.security.support import authority, node_pair

GOLDEN = Path(__file__).parents[2] / "golden" / "backup-v1"


@cache
def scratch_dir() -> Path:
    """Return a directory for inputs that must be files. It is in memory if possible, and is removed at exit."""
    memory = Path("/dev/shm")
    made = tempfile.TemporaryDirectory(prefix="crdtsync-fuzz-", dir=memory if os.access(memory, os.W_OK) else None)
    _kept.append(made)
    return Path(made.name)


_kept: list[Any] = []


@contextmanager
def allowed(*kinds: type[BaseException]) -> Iterator[None]:
    """Suppress errors of these types, after checking that their message can be logged."""
    try:
        yield
    except kinds as error:
        str(error).encode("utf-8", "backslashreplace")


# ---- files -----------------------------------------------------------------------------------------------------------


def backup(data: bytes) -> None:
    """Read a backup file, as given and with corrected checksums, then verify it in a chain after a full backup."""
    path, full = scratch_dir() / "it.backup", scratch_dir() / "full.backup"
    if not full.exists():
        shutil.copy(GOLDEN / "full.backup", full)
    for content in (data, with_valid_checksums(data)):
        path.write_bytes(content)
        with allowed(BackupDamaged, UnsupportedFormat), Backup(path) as opened:
            for _ in opened.parts():
                pass
            opened.summary()
        with allowed(BackupDamaged, BackupMismatch, UnsupportedFormat):
            verify([full, path])


def with_valid_checksums(data: bytes) -> bytes:
    """Recompute the checksums of a backup's records, so that the fuzzer reaches the code behind the check."""
    framed, at, crc = data[:8], 8, 0
    while at + framing.HEAD.size <= len(data):
        length, _, kind, flags = framing.HEAD.unpack_from(data, at)
        stored = data[at + framing.HEAD.size : at + framing.HEAD.size + length]
        crc = framing._checksum(crc, kind, flags, stored)
        framed += framing.HEAD.pack(len(stored), crc, kind, flags) + stored
        at += framing.HEAD.size + length
    return framed


def backups() -> list[bytes]:
    return [path.read_bytes() for path in sorted(GOLDEN.glob("*.backup"))]


def ndjson(data: bytes) -> None:
    """Parse an NDJSON import file."""
    with allowed(InvalidValue), open_source(io.BytesIO(data), "it.ndjson", Options()) as source:
        for line in source.lines():
            jsonform.dumps(line.object.value)


def csv(data: bytes) -> None:
    """Parse a CSV import file, both in the export layout and as a wide table with one row per key."""
    for options in (Options(), Options(key_column="key", key_prefix="p:", as_json=True)):
        with allowed(InvalidValue), open_source(io.BytesIO(data), "it.csv", options) as source:
            for line in source.lines():
                jsonform.dumps(line.object.value)


def _ndjsons() -> list[bytes]:
    objects = [
        {"key": "k", "type": "gcounter", "value": 3}, {"key": "k", "path": ["a", "b"], "type": "flag", "value": True},
        {"key": "s", "type": "orset", "value": [1, "x", {"$bytes": "AAE="}, {"$tuple": [1, None]}]},
        {"key": "r", "type": "lwwregister", "value": {"$datetime": "2026-01-31T23:59:59.5+02:00"}},
        {"key": "r", "type": "mvregister", "value": [{"$decimal": "12.50"}, {"$float": "-Infinity"}]},
        {"key": "r", "type": "lwwregister", "value": {"$dict": {"$x": {"$int": "-0xff"}}}},
        {"key": "r", "type": "lwwregister", "value": {"$uuid": "6f2c1d0e-0000-4000-8000-000000000001"}},
    ]  # fmt: skip
    each = [json.dumps(one).encode() + b"\n" for one in objects]
    return [*each, b"".join(each)]


def _csvs() -> list[bytes]:
    return [
        b'key,field,type,value\r\nk,,gcounter,3\r\n"a""b",f,lwwregister,"{""x"": [1, 2.5]}"\r\ns,,orset,text\r\n',
        b'\xef\xbb\xbfkey,field,type,value\nk,"""""",flag,true\nm,,mvregister,"a\r\nb"\n',
        b'key,name,price\n1,Widget,12.5\n2,"Two, or so",\n3,null,{}\n',
    ]


def json_form(data: bytes) -> None:
    """Check that any value parsed from the JSON form survives a round trip."""
    with allowed(InvalidValue):
        try:
            text = data.decode()
        except UnicodeDecodeError:
            return
        value = jsonform.loads(text)
        again = jsonform.loads(jsonform.dumps(value))
        assert repr(again) == repr(value), (value, again)


def _values() -> list[bytes]:
    return [json.dumps(json.loads(line)["value"]).encode() for line in _ndjsons()[:-1]]


def resume(data: bytes) -> None:
    """Load the checkpoint file of an import or export."""
    path = scratch_dir() / "position"
    path.write_bytes(data)
    for kind in (checkpoint.ImportPosition, checkpoint.ExportPosition):
        with allowed(InvalidValue):
            checkpoint.load(path, kind)


def _positions() -> list[bytes]:
    return [
        msgspec.json.encode(checkpoint.ImportPosition("id", "n", "default", 500, 2**19, 3, 40, 900, 20, 7)),
        msgspec.json.encode(checkpoint.ExportPosition("p", "default", "ndjson", "n", 100, "Y3Vyc29y", 5)),
    ]


def settings_file(data: bytes) -> None:
    """Load a TOML settings file, as `crdtsync start --config` and `crdtsync config check` do."""
    path = scratch_dir() / "it.toml"
    path.write_bytes(data)
    for error in problems(gather(path)):
        str(error)


def environment(data: bytes) -> None:
    """Load settings from NUL-separated NAME=value pairs, as environment variables and as flags."""
    text = os.fsdecode(data)
    pairs = [pair.partition("=") for pair in text.split("\0")]
    given = gather(None, {name: value for name, _, value in pairs})
    for error in problems(given):
        str(error)
    flags = {one.name: pairs[number % len(pairs)][2] for number, one in enumerate(settings().values())}
    for error in problems(gather(None, None, flags)):
        str(error)


def _files() -> list[bytes]:
    return [
        b'name = "a"\nlisten = "127.0.0.1:7401"\njoin = ["127.0.0.1:7402"]\nflush_interval = "500ms"\n'
        b'segment_bytes = "64MiB"\n[cluster]\nkey_bytes_max = 200\n',
        b'[server]\nserve = "127.0.0.1:0"\nmessage_bytes_max = 1_000_000\n',
        b'cluster.key_bytes_max = 100\njournal_mapped = true\ntls_ca = "ca.crt"\n',
    ]


def _variables() -> list[bytes]:
    named = {
        "CRDTSYNC_NAME": "a", "CRDTSYNC_LISTEN": "127.0.0.1:0", "CRDTSYNC_FLUSH_INTERVAL": "500ms", "HOME": "/",
        "CRDTSYNC_SEGMENT_BYTES": "64MiB", "CRDTSYNC_CLUSTER_KEY_BYTES_MAX": "200", "CRDTSYNC_SERVICE_HOST": "10.0.0.1",
        "CRDTSYNC_JOURNAL_MAPPED": "yes", "CRDTSYNC_JOIN": "127.0.0.1:1, 127.0.0.1:2",
    }  # fmt: skip
    pairs = [f"{name}={value}".encode() for name, value in named.items()]
    return [*pairs, b"\0".join(pairs)]


# ---- certificates ----------------------------------------------------------------------------------------------------


def certificate(data: bytes) -> None:
    """Load a node's CA, certificate and key files, which are separated by NUL in the input."""
    texts = [*data.split(b"\0"), b"", b"", b""][:3]
    paths = [scratch_dir() / name for name in ("ca.crt", "it.crt", "it.key")]
    for path, text in zip(paths, texts, strict=True):
        path.write_bytes(text)
        path.chmod(0o600)
    with allowed(CertificateError):
        load(Paths(*map(str, paths)))
    with allowed(CertificateError):
        inspect(paths)


def _certificates() -> list[bytes]:
    ca, pair = authority("test").cert, node_pair("a")
    return [b"\0".join((ca, pair.cert, pair.key)), b"\0".join((ca + ca, pair.cert + ca, pair.key))]


def identity(data: bytes) -> None:
    """Parse certificate URIs, one per line. An identity URI must have exactly one spelling."""
    uris = data.decode("utf-8", "surrogateescape").split("\n")
    for uri in uris:
        found = parse_uri(uri)
        assert found is None or found.uri == uri
    with allowed(CrdtsyncError):
        identity_of(uris)


def _identities() -> list[bytes]:
    named = [Identity("node", "a").uri, Identity("client", "ü %/").uri, "https://example.org/"]
    return ["\n".join(named).encode(), *(one.encode() for one in named)]


# ---- replies to clients ----------------------------------------------------------------------------------------------

REPLIES: tuple[type[Any], ...] = (
    pb.Error, pb.ReadResponse, pb.ScanResponse, pb.WatchResponse, pb.ApplyResponse, pb.DescribeResponse,
    pb.PositionResponse, pb.Value, admin.StatusResponse, admin.ListRescueResponse, admin.BackupChunk,
)  # fmt: skip


class FakeRpcError:
    """A gRPC error with a trailer."""

    def __init__(self, trailer: bytes) -> None:
        self._trailer = trailer

    def code(self) -> grpc.StatusCode:
        return list(grpc.StatusCode)[len(self._trailer) % len(grpc.StatusCode)]

    def details(self) -> str:
        return self._trailer.decode("utf-8", "replace")

    def trailing_metadata(self) -> Any:
        return ((failures.TRAILER, self._trailer),) if len(self._trailer) % 3 else None


def reply(data: bytes) -> None:
    """Decode a reply to a client. The first byte selects the message type."""
    kind, data = REPLIES[data[0] % len(REPLIES)] if data else REPLIES[0], data[1:]
    if kind is pb.Error:
        with allowed(BadFrame):
            error = failures.failed(FakeRpcError(data)).error
            assert error is None or isinstance(error, CrdtsyncError | KeyError)
    with allowed(BadFrame, ValueTooLarge, InvalidValue):
        if kind is pb.ReadResponse:  # the client decodes these without the generated code
            for code in (b"", b"o"):
                with allowed(BadFrame, InvalidValue):
                    decode.results_in(data, [Place("k", (), code, b"k\0" + code, ())], exact=True)
        if kind is pb.ApplyResponse:
            decode.outcome_in(data)
        if kind is pb.ScanResponse:
            decode.items_in(data)
        message = decode.read(kind, data)
        if isinstance(message, pb.Value):
            decode.plain(message)
        for result in getattr(message, "results", ()):
            _each([result.value, *result.elements.elements], decode.plain)
        _each(getattr(message, "changes", ()), lambda change: decode.change_of(change, "token"))


def _each(messages: Any, read: Callable[[Any], Any]) -> None:
    for message in messages:
        read(message)


def _replies() -> list[bytes]:
    some = pb.Value(list=pb.Values(values=[pb.Value(decimal="1.5"), pb.Value(packed=b"\xc0"), pb.Value(none=True)]))
    where, item = pb.Place(type="orset", key="k", path=["a"]), pb.Item(key="k", type="lwwregister", value=some)
    change = pb.Change(bucket="b", place=where, value=some)
    made = [
        pb.Error(name="InvalidKey", message="no", hint="try", changed="Nothing.", token="c1.x"),
        pb.Error(name="KeyError", message="no", argument=some), pb.Error(name="Closed"),
        pb.ReadResponse(results=[pb.Result(value=some), pb.Result(truth=True)], token="c1.y"),
        pb.ReadResponse(results=[pb.Result(objects=pb.Objects(items=[item]))]),
        pb.ReadResponse(results=[pb.Result(elements=pb.Elements(elements=[some], cursor=b"x"))]),
        pb.ScanResponse(items=[item]), pb.WatchResponse(changes=[change], token="c1.z"), pb.ApplyResponse(),
        pb.DescribeResponse(node="a", cluster=7, buckets=["b"]), pb.PositionResponse(token="c1.t"),
        pb.Value(timestamp="2026-01-31T23:59:59+02:00"), pb.Value(big_integer="9" * 30), pb.Value(uuid=bytes(16)),
        pb.Value(set=pb.Values(values=[some])), pb.Value(dict=pb.Fields(fields={"a": some})),
        admin.StatusResponse(json="{}"), admin.ListRescueResponse(json="[]"), admin.BackupChunk(data=b"x"),
    ]  # fmt: skip
    return [bytes([REPLIES.index(type(each))]) + each.SerializeToString() for each in made]


# ---- HTTP ------------------------------------------------------------------------------------------------------------


@cache
def _metrics() -> MetricsServer:
    node = crdtsync.open(None)
    server = MetricsServer(node, "127.0.0.1:0")
    server._probes._registry = CollectorRegistry()  # the metric values are not under test
    server.start()
    _kept.extend((server, node))
    return server


def http(data: bytes) -> None:
    """Send a metrics request. It may be answered, rejected or ignored, but must not cause a 500."""
    host, _, port = _metrics().address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=60) as wire, suppress(ConnectionError):
        wire.sendall(data)
        wire.shutdown(socket.SHUT_WR)
        assert not wire.recv(64).startswith(b"HTTP/1.1 500")


def _requests() -> list[bytes]:
    openmetrics = "application/openmetrics-text; version=1.0.0; charset=utf-8; escaping=allow-utf-8"
    accepts = ("*/*", openmetrics, "text/plain;q=0.5")
    return [
        *(f"GET /metrics HTTP/1.1\r\nHost: a\r\nAccept: {accept}\r\n\r\n".encode() for accept in accepts),
        b"HEAD /livez HTTP/1.0\r\n\r\n", b"GET /readyz?x=1\r\n",
        b"POST /metrics HTTP/1.1\r\nContent-Length: 9\r\n\r\n{}",
    ]  # fmt: skip


OUTSIDE: dict[str, tuple[Callable[[bytes], None], Callable[[], list[bytes]], float]] = {
    "backup": (backup, backups, 0.05),
    "ndjson": (ndjson, _ndjsons, 1.0),
    "csv": (csv, _csvs, 1.0),
    "json_form": (json_form, _values, 1.0),
    "resume": (resume, _positions, 1.0),
    "settings_file": (settings_file, _files, 1.0),
    "environment": (environment, _variables, 0.05),
    "certificate": (certificate, _certificates, 0.05),
    "identity": (identity, _identities, 1.0),
    "reply": (reply, _replies, 1.0),
    "http": (http, _requests, 0.2),
}
