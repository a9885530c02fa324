"""Fields come back as they went in, by their declared types."""

import collections
import dataclasses
import enum
import ipaddress
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.errors import InvalidValue
from tests.handles.test_saving import dataclass, model, struct

DEFINERS = [dataclass, struct, model]
T = TypeVar("T")


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Rank(enum.Enum):
    FIRST = 1


class Point(NamedTuple):
    x: int
    y: int


@dataclasses.dataclass(frozen=True)
class Tag:
    name: str


class Host(pydantic.BaseModel, frozen=True):
    address: ipaddress.IPv4Address


@pydantic.dataclasses.dataclass
class Login:
    password: pydantic.SecretStr


@pytest.fixture(scope="module")
def store():
    with crdtsync.open(None) as node:
        yield node


FIELDS = [
    (dict[int, str], {-1: "a", 2**70: "b"}),
    (dict[UUID, list[Path]], {UUID(int=1): [Path("a/b")]}),
    (dict[Level, Colour], {Level.LOW: Colour.RED}),
    (dict[Colour, Rank], {Colour.RED: Rank.FIRST}),
    (dict[float, int], {1.5: 1}),
    (dict[date, Decimal], {date(2026, 1, 2): Decimal("1.50")}),
    (dict[datetime, timedelta], {datetime(2026, 1, 2, tzinfo=UTC): timedelta(-1, 2, 3)}),
    (dict[Path, int], {Path("a"): 1}),
    (list[dict[int, bytes]], [{1: b"\xff"}]),
    (set[ipaddress.IPv6Address], {ipaddress.IPv6Address("::1")}),
    (ipaddress.IPv4Network | None, ipaddress.IPv4Network("10.0.0.0/8")),
    (ipaddress.IPv4Interface, ipaddress.IPv4Interface("10.0.0.1/8")),
    (pydantic.HttpUrl, pydantic.HttpUrl("https://shop.example/a")),
    (pydantic.SecretStr, pydantic.SecretStr("word")),
    (pydantic.SecretBytes, pydantic.SecretBytes(b"\xff")),
    (datetime, datetime(2026, 10, 25, 1, 30, fold=1, tzinfo=ZoneInfo("Europe/London"))),
    (ZoneInfo, ZoneInfo("Europe/London")),
    (Fraction, Fraction(1, 3)),
    (tuple[int, PurePosixPath], (1, PurePosixPath("a"))),
    (Point, Point(1, 2)),
    (frozenset[Tag], frozenset({Tag("a"), Tag("b")})),
    (set[Host], {Host(address="10.0.0.1")}),
    (collections.deque[int], collections.deque([1, 2])),
    (collections.defaultdict[str, list[int]], collections.defaultdict(list, a=[1])),
    (Host, Host(address="10.0.0.1")),
    (Login, Login("word")),
    (pydantic.RootModel[list[int]], pydantic.RootModel[list[int]]([1])),
    (Any, {"a": {1}, "b": (Decimal(1), b"")}),
]


@pytest.mark.parametrize("define", DEFINERS)
def test_fields_come_back_as_they_went_in(store, define):
    for kind, value in FIELDS:
        Record = define("Record", field=kind)
        record = Record(field=value)
        for save in "replace", "update":
            store.delete("m")
            getattr(store.map("m"), save)(record)
            found = store.map("m").to(Record).field
            assert type(found) is type(value), kind
            assert found.timestamp() == value.timestamp() if kind is datetime else found == value, kind


@pytest.mark.parametrize(
    ("key", "works", "fails"), [(True, model, struct), (Rank.FIRST, struct, model), (b"ab", struct, model)]
)
def test_a_key_that_the_library_cannot_parse_is_refused(store, key, works, fails):
    record, readable = store.map("m"), works("Record", field=dict[type(key), int])(field={key: 1})
    record.replace(readable)
    with pytest.raises(InvalidValue, match="field"):
        record.replace(fails("Record", field=dict[type(key), int])(field={key: 2}))
    assert record.to(type(readable)) == readable


def test_an_object_is_converted_wherever_a_record_is_written(store):
    host, stored = Host(address="10.0.0.1"), {"address": "10.0.0.1"}
    store.update_many({"a": host, "b": {"host": host}})
    store.map("c")["host"] = host
    assert store.get_many(["a", "b", "c"]) == [stored, {"host": stored}, {"host": stored}]


def test_generic_classes_and_typed_dicts(store):
    @dataclasses.dataclass
    class Box(Generic[T]):
        item: T

    class Shelf(TypedDict):
        boxes: dict[int, Box[Path]]

    store.map("box").replace(Box[Path](Path("a")))
    assert store.map("box").to(Box[Path]) == Box(Path("a"))
    store.map("shelf").replace({"boxes": {}})
    with store.map("shelf").edit(Shelf) as shelf:
        shelf["boxes"][1] = Box(Path("b"))
    assert store.map("shelf").to(Shelf) == shelf


def test_a_subclass_that_would_lose_its_fields_is_refused(store):
    class Named(Host, frozen=True):
        name: str

    with pytest.raises(InvalidValue, match=r"Named at \['host'\] would read back as Host"):
        store.map("site").replace(model("Site", host=Host)(host=Named(address="10.0.0.1", name="a")))


def test_an_error_does_not_quote_a_secret(store):
    store.map("login").replace({"password": "hunter2"})
    with pytest.raises(InvalidValue, match="user") as refused:
        store.map("login").to(model("Account", user=str, password=pydantic.SecretStr))
    assert "hunter2" not in str(refused.value)


def test_pydantic_is_optional():
    program = """
import dataclasses, pathlib, sys
sys.modules["pydantic"] = None
import crdtsync
Files = dataclasses.make_dataclass("Files", [("paths", dict[int, pathlib.Path])])
with crdtsync.open(None) as node:
    node.map("m").replace(files := Files({1: pathlib.Path("a")}))
    assert node.map("m").to(Files) == files
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


TEXT = st.text("abé/ ", max_size=3)
KEYS = [(str, TEXT), (int, st.integers()), (UUID, st.uuids()), (Colour, st.sampled_from(Colour)), (date, st.dates())]
LEAVES = [
    *KEYS,
    (bool, st.booleans()),
    (float, st.floats(allow_nan=False)),
    (bytes, st.binary(max_size=3)),
    (Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
    (datetime, st.datetimes(timezones=st.sampled_from([None, UTC]))),
    (time, st.times()),
    (timedelta, st.timedeltas()),
    (Path, TEXT.map(Path)),
    (ipaddress.IPv4Address, st.ip_addresses(v=4)),
    (pydantic.SecretStr, TEXT.map(pydantic.SecretStr)),
]


def classes(define, inner):
    """Draw a class and the strategy of its instances."""

    def build(fields):
        kind = define("Record", **{name: hint for name, (hint, _) in fields.items()})
        return kind, st.builds(kind, **{name: values for name, (_, values) in fields.items()})

    return st.dictionaries(st.sampled_from("abc"), inner, min_size=1).map(build)


def types(define):
    """Draw a declared type and the strategy of its values."""

    def around(inner):
        return st.one_of(
            inner.map(lambda it: (it[0] | None, it[1] | st.none())),
            inner.map(lambda it: (list[it[0]], st.lists(it[1], max_size=2))),
            inner.map(lambda it: (tuple[it[0], ...], st.lists(it[1], max_size=2).map(tuple))),
            st.sampled_from(KEYS).map(lambda it: (set[it[0]], st.sets(it[1], max_size=2))),
            st.builds(
                lambda key, it: (dict[key[0], it[0]], st.dictionaries(key[1], it[1], max_size=2)),
                st.sampled_from(KEYS),
                inner,
            ),
            classes(define, inner),
        )

    return st.recursive(st.sampled_from(LEAVES), around, max_leaves=4)


@pytest.mark.parametrize("define", DEFINERS)
@settings(max_examples=40, deadline=None)
@given(data=st.data())
def test_any_object_reads_back_after_any_other(store, define, data):
    kind, objects = data.draw(classes(define, types(define)))
    first, second, record = data.draw(objects), data.draw(objects), store.map("any")
    record.replace(first)  # over the record of the previous example
    assert record.to(kind) == first
    with record.edit(kind) as edited:
        for name in kind.__annotations__:
            setattr(edited, name, getattr(second, name))
    assert record.to(kind) == second
    store.delete("updated")
    store.map("updated").update(second)
    assert store.map("updated").value == record.value
