"""A connector for a release up to 0.4.0 subclasses only `Connector`, and may override any method and call `super()`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import pytest

import crdtsync
from crdtsync import hub
from crdtsync.hub.connector import Connector, Event, Page, Problem, Result, Write
from tests.system.integration.waiting import until

# The methods of 0.4.0, which include those of the earlier releases: their parameters, and what the default does.
METHODS: dict[str, tuple[str, Any]] = {
    "can": ("method", False),
    "cascaded_rows": ("flow writes", NotImplementedError),
    "catalogue": ("", NotImplementedError),
    "check": ("", []),
    "check_fence": ("", []),
    "close": ("", None),
    "complete_webhooks": ("events", ["an event"]),
    "count": ("flow at_most", NotImplementedError),
    "data_epoch": ("flow", NotImplementedError),
    "defaults": ("flow", {}),
    "deferring": ("", NotImplementedError),
    "delete_old_files": ("flow", NotImplementedError),
    "emails": ("flow writes", []),
    "estimate": ("flow", NotImplementedError),
    "fetch": ("flow refs", NotImplementedError),
    "has_own_ids": ("flow", False),
    "identity": ("", NotImplementedError),
    "keeps_versions": ("flow", False),
    "lag": ("", 0),
    "leave_mark": ("mark", NotImplementedError),
    "lists_records": ("flow", False),
    "look_up": ("flow writes", NotImplementedError),
    "page_pause": ("", None),
    "part_of": ("content names if_blank", NotImplementedError),
    "poll": ("position", NotImplementedError),
    "proves_absence": ("flow", True),
    "put_back": ("flow contents", NotImplementedError),
    "read_range": ("flow after until known", NotImplementedError),
    "receive": ("request", NotImplementedError),
    "records_expire": ("flow", False),
    "renames_in_place": ("flow", False),
    "scan": ("flow position", NotImplementedError),
    "seen_by_check": ("", []),
    "stream": ("position", NotImplementedError),
    "takes_packed_writes": ("flow", False),
    "transaction": ("", NotImplementedError),
    "triggers": ("", NotImplementedError),
    "validate": ("", []),
    "write": ("flow writes", NotImplementedError),
}
CLASS_METHODS = {"defaults", "has_own_ids", "keeps_versions", "renames_in_place", "takes_packed_writes"}
ARGUMENTS = {"method": "write", "events": ["an event"]}  # the defaults read no others


def instance_of(kind: type[Connector]) -> Connector:
    system: Any = SimpleNamespace(settings=None)
    return kind(system, [], Path())


def overriding(name: str) -> type[Connector]:
    """Return a connector whose only method passes its call to `super()`."""

    def method(self: Any, **arguments: Any) -> Any:
        return getattr(super(kind, self), name)(**arguments)

    kind: Any = type("Released", (Connector,), {name: classmethod(method) if name in CLASS_METHODS else method})
    return kind


@pytest.mark.parametrize("name", METHODS)
def test_a_default_answers_as_released_also_through_super(name: str) -> None:
    parameters, answer = METHODS[name]
    assert list(inspect.signature(getattr(instance_of(Connector), name)).parameters) == parameters.split()
    arguments = {parameter: ARGUMENTS.get(parameter) for parameter in parameters.split()}
    for kind in Connector, overriding(name):
        method = getattr(kind if name in CLASS_METHODS else instance_of(kind), name)
        if answer is NotImplementedError:
            with pytest.raises(NotImplementedError):
                method(**arguments)
        else:
            assert method(**arguments) == answer


@pytest.mark.parametrize("name", sorted(METHODS.keys() - CLASS_METHODS - {"can"}))
def test_a_connector_can_do_exactly_what_it_overrides(name: str) -> None:
    connector = instance_of(overriding(name))
    assert [each for each in METHODS.keys() - CLASS_METHODS if connector.can(each)] == [name]


def test_a_connector_may_have_its_own_metaclass() -> None:
    assert type(Connector) is type


class Lines(Connector):
    written: ClassVar[dict[str, Any]] = {}

    def validate(self) -> list[Problem]:
        return [*super().validate()]

    def poll(self, position: Any) -> Iterator[Page]:
        yield Page([], 1)

    def scan(self, flow: hub.Flow, position: Any) -> Iterator[Page]:
        yield Page([Event("lines", {"id": "1", "text": "first"}, version=1)], 1)

    def write(self, flow: hub.Flow, writes: Sequence[Write]) -> list[Result]:
        self.written.update({write.key: write.data for write in writes})
        return [Result() for _ in writes]


def test_a_hub_reads_and_writes_through_a_connector_that_names_no_capability() -> None:
    text = f"""
        [entities.line.fields]
        text = {{ type = "string" }}

        [systems]
        source = {{ type = "{__name__}:Lines" }}
        target = {{ type = "{__name__}:Lines" }}
    """
    for system, direction in ("source", "in"), ("target", "out"):
        text += f"""
            [[flows]]
            system = "{system}"
            entity = "line"
            direction = "{direction}"
            key = "id"
            map = {{ text = "text" }}
        """
    with crdtsync.open(None) as node, hub.run(node, hub.parse(text)):
        until(lambda: Lines.written == {"1": {"text": "first"}}, 40)
