"""Programs written against a release keep working: additions pass, removals and incompatible changes fail."""

from __future__ import annotations

import json
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Annotated, Any, Literal

import pytest
from msgspec import Meta

from tests.released import facts
from tests.released.objects import ATTRIBUTE, incompatibility, live_objects
from tests.released.schemas import accepted
from tests.released.snapshot import FOLDER

# The changelog names these changed defaults, of a signature and of the hub file.  The new value is pinned instead.
NEW_DEFAULTS = {
    "existing='overwrite'": "existing='ask'",
    "explicit_deletes_share=0,": "explicit_deletes_share=0.5,",
    "guard_triggers=None": "guard_triggers=True",
}
NEW_DEFAULTS_OF_KEYS = {
    "flows.existing": ("default='overwrite'", "default='ask'"),
    "flows.explicit_deletes_share": ("default=0.0", "default=0.5"),
    "systems.*.guard_triggers": ("default=null", "default=true"),
}


def with_new_defaults(text: str) -> Any:
    for old, new in NEW_DEFAULTS.items():
        text = text.replace(old, new)
    release = json.loads(text)
    keys = release.get("hub file", {})
    for key in keys.keys() & NEW_DEFAULTS_OF_KEYS.keys():
        old, new = NEW_DEFAULTS_OF_KEYS[key]
        keys[key] = [new if fact == old else fact for fact in keys[key]]
    return release


RELEASES = {path.stem: with_new_defaults(path.read_text()) for path in sorted(FOLDER.glob("*.json"))}
SECTIONS = [(version, name) for version in RELEASES for name in RELEASES[version] if name not in ("python", "required")]


@pytest.fixture(scope="module")
def objects(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    with live_objects(tmp_path_factory.mktemp("objects")) as found:
        yield found


@pytest.fixture(scope="module")
def current(objects: dict[str, Any], tmp_path_factory: pytest.TempPathFactory) -> dict[str, facts.Section]:
    return facts.collect(objects, tmp_path_factory.mktemp("facts"))


@pytest.mark.parametrize("version", RELEASES)
def test_python_members_accept_released_calls(objects: dict[str, Any], version: str) -> None:
    problems = [
        f"{owner}.{name} {problem}; released: {released}"
        for owners, members in RELEASES[version]["python"].items()
        for owner in owners.split()
        for name, released in members.items()
        if (problem := incompatibility(objects[owner], name, released))
    ]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize(("version", "section"), SECTIONS)
def test_nothing_was_removed_or_changed(current: dict[str, facts.Section], version: str, section: str) -> None:
    now, released = current[section], RELEASES[version][section]
    assert not released.keys() - now.keys()
    assert not {name: lost for name in released if (lost := set(released[name]) - set(now[name]))}


@pytest.mark.parametrize("version", RELEASES)
def test_no_command_table_or_route_requires_more(current: dict[str, facts.Section], version: str) -> None:
    now, released = current["required"], RELEASES[version]["required"]
    assert not {name: added for name in released if (added := set(now[name]) - set(released[name]))}


def test_the_check_tells_wider_from_narrower_values() -> None:
    released = set(accepted(Annotated[int, Meta(ge=1, le=1000)] | Literal["all"]))
    assert released <= set(accepted(Annotated[int, Meta(ge=0)] | Literal["all", "none"]))
    assert released - set(accepted(Annotated[int, Meta(ge=1, le=999)] | Literal["all"])) == {"1000"}
    assert released - set(accepted(int)) == {"'all'"}


async def coroutine(key: Any, n: int = 1, *, sync: bool = False) -> None: ...


@pytest.mark.parametrize(
    ("member", "problem"),
    [
        (lambda key, n=1, *, sync=False: None, ""),
        (lambda key=None, n=1, extra=0, sync=False, *, ttl=None: None, ""),
        (lambda *args, **kwargs: None, ""),
        (lambda name, n=1, *, sync=False: None, "refuses"),
        (lambda key, n=1: None, "refuses"),
        (lambda key, n=1, /, *, sync=False: None, "refuses"),
        (lambda key, *, n=1, sync=False: None, "refuses"),
        (lambda key, n=1, *, sync=False, ttl: None, "refuses"),
        (lambda key, extra=0, n=1, *, sync=False: None, "moved"),
        (lambda key, n=2, *, sync=False: None, "default"),
        (coroutine, "async"),
        (5, "no longer callable"),
        (getattr, "refuses"),  # compiled, without a signature in Python 3.11
    ],
)
def test_the_check_tells_additions_from_breaks(member: Any, problem: str) -> None:
    found = incompatibility(SimpleNamespace(add=member), "add", "(key, n=1, *, sync=False)")
    assert problem in found and bool(found) == bool(problem)


def test_the_check_notices_lost_attributes() -> None:
    assert incompatibility(SimpleNamespace(value=1), "value", ATTRIBUTE) == ""
    assert incompatibility(SimpleNamespace(), "value", ATTRIBUTE) == "is missing"
    assert incompatibility(SimpleNamespace(value=lambda: 1), "value", ATTRIBUTE) == "has become a method"
