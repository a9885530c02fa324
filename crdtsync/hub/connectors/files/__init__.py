"""The files connector: CSV, NDJSON, xlsx and Parquet in, Parquet out.  See docs/reference/connectors/files.md."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from crdtsync import encryption
from crdtsync.errors import ConfigError, ExtraMissing
from crdtsync.hub.capabilities import CanPoll, CanScan, CanWrite
from crdtsync.hub.connector import Connector, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors.files import options
from crdtsync.hub.connectors.files.sink import Sink
from crdtsync.hub.connectors.files.source import Source
from crdtsync.hub.spec import Flow


class Files(Connector, CanPoll, CanScan, CanWrite):
    """A folder on a local or mounted file system."""

    Settings = options.Settings
    Options = options.Options

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        if flow.get("direction") != "out":
            return {}
        return {"resource": flow["entity"], "tier": "batch", "batch_size": 50_000}

    @property
    def root(self) -> Path:
        return Path(self.folder, os.path.expanduser(self.settings.path))

    def can(self, method: str) -> bool:
        return super().can(method) and (method != "poll" or any(flow.inbound for flow in self.flows))

    def validate(self) -> list[Problem]:
        found = [problem for index, flow in enumerate(self.flows) for problem in _mistakes(flow, self.flows[:index])]
        if "://" in self.settings.path:
            found.append(Problem("`path` must be a folder, not a URL. Mount the storage first.", key="path"))
        return found

    def check(self) -> list[Problem]:
        found = []
        for flow in self.flows:
            try:
                with self._reporting():
                    found += (self._source(flow) if flow.inbound else self._sink(flow)).check()
            except Unavailable as error:
                found.append(Problem(str(error), flow, "resource"))
        return found

    def poll(self, position: Any) -> Iterator[Page]:
        with self._reporting():
            sources = {flow.resource: self._source(flow) for flow in self.flows if flow.inbound}
            if position is None:
                yield Page(position={resource: source.present() for resource, source in sources.items()})
                return
            state = {resource: position.get(resource, {}) for resource in sources}
            for resource, source in sources.items():
                for page in source.poll(state[resource]):
                    changed, state = page.position != state[resource], {**state, resource: page.position}
                    yield Page(page.events, state if changed else None)

    def lists_records(self, flow: Flow) -> bool:
        # Imported files are past changes, and may be moved away.
        return not (flow.inbound or flow.options.is_write_only)

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        with self._reporting():
            yield from (self._source(flow) if flow.inbound else self._sink(flow)).scan(position)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with self._reporting():
            return self._sink(flow).write(writes)

    def _source(self, flow: Flow) -> Source:
        return Source(self.root, self.settings, flow, self._identities(flow))

    def _sink(self, flow: Flow) -> Sink:
        to, keys = encryption.recipients(flow.options.public_keys), self._identities(flow)
        if to and keys and not encryption.fit(to, keys):
            raise Unavailable(f"`identity_file` of {flow.name} fits no key in `encrypt_to`. Add its public key there.")
        return Sink(self.root, flow, to, keys)

    def _identities(self, flow: Flow) -> encryption.Keys:
        name = flow.options.identity_file
        return encryption.identities([Path(self.folder, os.path.expanduser(name))] if name else [])

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno else error
            raise Unavailable(f"Cannot use {error.filename or self.root}: {reason}.") from error
        except (ExtraMissing, ConfigError) as error:
            raise Unavailable(f"{error.message} {error.hint}") from error
        except sqlite3.OperationalError as error:
            raise Unavailable(f"Cannot write a temporary file: {error}. Free space, or set TMPDIR.") from error


def _mistakes(flow: Flow, earlier: Sequence[Flow]) -> Iterator[Problem]:
    resource = Path(flow.resource)
    if flow.direction == "both":
        yield Problem('Files go one way. Write one flow with direction = "in" and one with "out".', flow, "direction")
    elif not flow.resource:
        yield Problem('Set `resource` to a name under `path`, such as "products" or "*.csv".', flow, "resource")
    elif resource.is_absolute() or ".." in resource.parts:
        yield Problem("`resource` must be under `path`, and relative to it.", flow, "resource")
    elif flow.outbound and set("*?[") & set(flow.resource):
        yield Problem("The `resource` of an outbound flow is a folder, not a pattern.", flow, "resource")
    yield from _key_mistakes(flow) if flow.outbound else ()
    default = options.Options()
    for key in {"in": options.OUTBOUND, "out": options.INBOUND}.get(flow.direction, ()):
        if getattr(flow.options, key) != getattr(default, key):
            yield Problem(f'`{key}` does not apply to direction = "{flow.direction}".', flow, key)
    for other in earlier:
        if (flow.outbound or other.outbound) and Path(other.resource) == resource:
            yield Problem(f"{other.name} uses this folder too. Give each its own `resource`.", flow, "resource")
        elif other.resource == flow.resource:  # each would get the rows as they were checked for the other
            yield Problem(
                f'{other.name} has the same `resource`. Write "./{flow.resource}" here to read the files separately.',
                flow,
                "resource",
            )


def _key_mistakes(flow: Flow) -> Iterator[Problem]:
    try:
        encryption.recipients(flow.options.public_keys)
    except (ConfigError, ExtraMissing) as error:
        yield Problem(f"{error.message} {error.hint}", flow, "encrypt_to")
    if flow.options.identity_file and not flow.options.encrypt_to:
        yield Problem("`identity_file` only decrypts. Add `encrypt_to` with its public key.", flow, "identity_file")
    if flow.options.is_write_only and flow.options.mode == "full":
        yield Problem('mode = "full" reads the last file. Add `identity_file`, or remove `mode`.', flow, "mode")
