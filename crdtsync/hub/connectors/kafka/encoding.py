"""Makes the keys, values and headers of a flow's messages, in JSON or Avro."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.hub.connector import Problem, Write
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.hub.connectors.kafka.registry import Registry
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow

if TYPE_CHECKING:
    from crdtsync.hub.connectors.kafka.avro.writing import Serializer

SUBJECTS = {"key_schema": "key", "value_schema": "value"}  # a flow's option -> the end of its subject's name
ENVELOPES = ("", "source")  # the parts of a change's message that are the hub's, and not the record's


class Message(NamedTuple):
    key: bytes
    value: bytes | None  # None is a tombstone, after which compaction removes the record's messages
    headers: dict[str, str]


def schemas_of(flow: Flow) -> dict[str, str]:
    """The flow's Avro options that are set."""
    return {option: source for option in SUBJECTS if (source := getattr(flow.options, option))}


def mistakes(flow: Flow, settings: ClientSettings, folder: Path) -> list[Problem]:
    problems = []
    for option, source in schemas_of(flow).items():
        if not settings.registry_url:
            problems.append(Problem("Avro needs a registry. Add `registry_url` to the system.", flow, option))
        elif not flow.outbound:
            problems.append(Problem(f"Remove `{option}`: a message that is read names its own schema.", flow, option))
        else:
            from crdtsync.hub.connectors.kafka.avro import writing

            try:
                if source != writing.LATEST:
                    writing.read_schema(folder / source)
            except ValueError as error:
                problems.append(Problem(str(error), flow, option))
    return problems


class Encoder:
    def __init__(self, flow: Flow, settings: ClientSettings, folder: Path) -> None:
        self._flow = flow
        self._registry = Registry(settings, folder)
        self._serializers: dict[str, Serializer] = {}
        for option, source in schemas_of(flow).items():
            from crdtsync.hub.connectors.kafka.avro import writing

            subject = f"{flow.resource}-{SUBJECTS[option]}"
            self._serializers[option] = writing.Serializer(self._registry, subject, source, folder, settings.refresh)

    def problems(self) -> list[Problem]:
        found = {option: serializer.problem() for option, serializer in self._serializers.items()}
        return [Problem(problem, self._flow, option) for option, problem in found.items() if problem]

    def prepare(self) -> None:
        """Call it before each batch.  Raises Unavailable."""
        for serializer in self._serializers.values():
            serializer.prepare()

    def encode(self, write: Write) -> list[Message]:
        """Raises ValueError if the write does not fit a schema."""
        flow, format = self._flow, self._flow.options.format
        key, (body, headers) = self._key(write), messages.compose(flow, write, format)
        if body is None:
            value = None
        elif serializer := self._serializers.get("value_schema"):
            value = serializer.encode(body, ENVELOPES if write.transition else ())
            headers["content-type"] = "application/avro"
        else:
            value = jsontext.dumps(body)
        found = [Message(key, value, headers)]
        if write.transition is not None and (write.erase or (write.deleted and format == "debezium")):
            tombstone = dataclasses.replace(write, transition=None, id=f"{write.id}-0")
            found.append(Message(key, None, messages.compose(flow, tombstone)[1]))
        return found

    def _key(self, write: Write) -> bytes:
        if serializer := self._serializers.get("key_schema"):
            return serializer.encode(write.key_data if serializer.is_record() else write.key)
        return jsontext.dumps(write.key_data) if self._flow.options.format == "debezium" else write.key.encode()

    def close(self) -> None:
        self._registry.close()
