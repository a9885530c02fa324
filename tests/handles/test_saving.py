"""`Map.edit` and `Map.replace`, embedded and remote."""

import dataclasses
import time
import uuid
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from crdtsync import Flag, LWWRegister, ORSet, PNCounter
from crdtsync.errors import BatchMisuse, FieldTypeError, Insufficient, InvalidKey, InvalidValue, ValueTooLarge


def dataclass(name, /, **fields):
    def default(value):
        return dataclasses.field(default_factory=value) if callable(value) else dataclasses.field(default=value)

    specs = [(key, spec[0], default(spec[1])) if type(spec) is tuple else (key, spec) for key, spec in fields.items()]
    return dataclasses.make_dataclass(name, specs)


def struct(name, /, **fields):
    def default(value):
        return msgspec.field(default_factory=value) if callable(value) else value

    specs = [(key, spec[0], default(spec[1])) if type(spec) is tuple else (key, spec) for key, spec in fields.items()]
    return msgspec.defstruct(name, specs, tag=name in ("Card", "Transfer"))


def model(name, /, **fields):
    def default(value):
        return pydantic.Field(default_factory=value) if callable(value) else value

    specs = {key: (spec[0], default(spec[1])) if type(spec) is tuple else (spec, ...) for key, spec in fields.items()}
    return pydantic.create_model(name, **specs)


@pytest.fixture(params=[dataclass, struct, model])
def define(request):
    """Return a function that defines a class. A field is a type, or a type with a default or its factory."""
    return request.param


Line = dataclass("Line", qty=int, price=int)
Cart = dataclass("Cart", owner=str, lines=(dict[str, Line], dict), note=(str | None, None))


def events(node):
    return sum(node.clock().values())


def test_what_was_removed_from_an_object_is_removed_from_the_map(node, define):
    Size = define("Size", width=int, height=int)
    Box = define("Box", lines=dict[int, int], tags=set[str], sizes=list[Size], size=Size | None)
    size, record = Size(width=1, height=2), node.map("outer").map("box")
    full = Box(lines={1: 1, 2: 2}, tags={"a", "b"}, sizes=[size, size], size=size)
    less = Box(lines={2: 2}, tags={"a"}, sizes=[size], size=None)
    empty = Box(lines={}, tags=set(), sizes=[], size=size)
    for box in full, less, empty, full:
        record.replace(box)
        assert record.to(Box) == box
    for box in less, empty, full:
        with record.edit(Box) as edited:
            edited.lines, edited.tags, edited.sizes, edited.size = box.lines, box.tags, box.sizes, box.size
        assert record.to(Box) == box


def test_a_union_changes_its_class(node, define):
    Card, Transfer = define("Card", number=str), define("Transfer", account=str, bank=(str, "b"))
    Customer, record = define("Customer", pays_by=Card | Transfer), node.map("c")
    record.replace(Customer(pays_by=Card(number="1")))
    record.update({"pays_by": {"expires": 2030}})
    with record.edit(Customer) as customer:
        customer.pays_by = Transfer(account="2")
    assert record.to(Customer) == customer and record["pays_by"].keys() - {"type"} == {"account", "bank"}
    record.replace(Customer(pays_by=Card(number="3")))
    assert record["pays_by"].keys() - {"type"} == {"number"}


def test_a_plain_dict_replaces_a_map(node):
    record = node.map("m")
    for value in {"a": {"b": 1, "c": {}}, "d": 1}, {"a": {"c": {"e": None}}}, {"a": 5}, {"a": {}}, {"z": [1]}, {}:
        record.replace(value)
        assert record.value == value
    record.replace({"line": Line(1, 2)})
    with record.edit(dict) as fields:
        fields["line"]["qty"] = True
    assert record["line"]["qty"] is True


def test_nothing_is_written_without_a_change_or_after_an_error(node):
    record = node.map("cart")
    record.replace(Cart("ada", {"a": Line(1, 2)}))
    before = events(node)
    record.replace(Cart("ada", {"a": Line(1, 2)}))
    with record.edit(Cart) as cart:
        cart.owner = "ada"
    with pytest.raises(ZeroDivisionError), record.edit(Cart) as cart:
        cart.owner = "bob"
        raise ZeroDivisionError
    assert events(node) == before
    with record.edit(Cart) as cart:
        cart.lines["a"].qty = 2
    assert events(node) == before + 1


def test_an_edit_keeps_unknown_fields_and_writes_no_defaults(node, define):
    Part = define("Part", name=str, spare=(bool, False))
    Old, record = define("Old", main=Part, parts=list[Part], note=(str, "")), node.map("m")
    parts = [{"name": name, "weight": weight} for name, weight in (("a", 1), ("b", 2), ("c", 3))]
    record.update({"new": 1, "main": {"name": "m", "weight": 9}, "parts": parts})
    with record.edit(Old) as old:
        old.main.name, old.parts[2].name = "n", "z"
        old.parts = [old.parts[2], Part(name="d"), old.parts[0]]
    parts = [{"name": "z", "weight": 3}, {"name": "d", "spare": False}, parts[0]]
    assert record.value == {"new": 1, "main": {"name": "n", "weight": 9}, "parts": parts}


def test_defaults_are_written_where_the_record_needs_them(node, define):
    Size, Look = define("Size", width=int, height=int), define("Look", theme=(str, "light"), font=(int, 12))
    Settings = define(
        "Settings", id=(uuid.UUID, uuid.uuid4), size=(Size, lambda: Size(width=1, height=2)), look=(Look, Look),
        limits=(dict[str, int], lambda: {"a": 1, "b": 2}), note=(str, ""),
    )  # fmt: skip
    record = node.map("m")
    with record.edit(Settings):
        pass
    assert not record
    with record.edit(Settings) as settings:
        settings.look.theme = "dark"
        del settings.limits["a"]
    assert record.value == {"id": settings.id, "look": {"theme": "dark"}, "limits": {"b": 2}}
    with record.edit(Settings) as settings:
        settings.size.width = 5
    assert record.to(Settings) == settings and "note" not in record


def test_a_record_that_is_absent_or_goes_away_is_a_key_error(node):
    record = node.map("cart")
    with pytest.raises(KeyError, match="cart"), record.edit(Cart):
        pytest.fail("the class has a field without a default")
    for remove in node.delete, lambda key: node.expire(key, 0):
        record.replace(Cart("ada"))
        with pytest.raises(KeyError, match="cart"), record.edit(Cart) as cart:
            cart.note = "late"
            remove("cart")
        assert "cart" not in node


def test_overlapping_edits_keep_each_other(node):
    record = node.map("cart")
    record.replace(Cart("ada", {"a": Line(1, 1), "b": Line(2, 2)}))
    with record.edit(Cart) as slow:
        slow.lines["a"].qty = 5
        slow.lines["c"] = Line(3, 3)
        with record.edit(Cart) as quick:
            quick.lines, quick.note = {}, "paid"
    assert record.to(Cart) == Cart("ada", {"a": Line(5, 1), "c": Line(3, 3)}, "paid")
    with record.edit(Cart) as slow:
        slow.lines.clear()
        record.update({"lines": {"d": Line(4, 4)}})
    assert record.to(Cart).lines == {"d": Line(4, 4)}


def test_an_edit_that_a_concurrent_one_makes_invalid_is_refused(node):
    class Span(pydantic.BaseModel):
        start: int
        end: int

        @pydantic.model_validator(mode="after")
        def ordered(self):
            assert self.start <= self.end
            return self

    record = node.map("span")
    record.replace(Span(start=0, end=9))
    with pytest.raises(InvalidValue, match="concurrent"), record.edit(Span) as span:
        span.start = 6
        record["end"] = 3
    assert record.value == {"start": 0, "end": 3}


@pytest.mark.parametrize("partitioned", [False, True])
def test_edits_at_two_nodes_merge(crdtsync_cluster, partitioned):
    Product = dataclass(
        "Product", title=str, price=int, stock=dict[str, int], views=(Annotated[int, PNCounter], 0),
        tags=(Annotated[set[str], ORSet], set),
    )  # fmt: skip
    cluster = crdtsync_cluster(2)
    east, west = (node.map("p") for node in cluster)
    east.replace(Product("Lamp", 10, {"a": 1}, 0, {"old"}))
    cluster.wait_converged()
    if partitioned:
        cluster.partition(0)
    with east.edit(Product) as one:
        one.title, one.stock, one.views, one.tags = "Desk lamp", {}, 2, {"east"}
        with west.edit(Product) as other:
            other.price, other.stock["b"], other.views = 12, 2, 3
            other.tags.add("west")
        if not partitioned:
            cluster.wait_converged()
    cluster.heal()
    cluster.wait_converged()
    assert east.to(Product) == west.to(Product) == Product("Desk lamp", 12, {"b": 2}, 5, {"east", "west"})


def test_replace_settles_a_field_with_two_types(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    cluster.partition(0)
    a.map("m").pncounter("x").increment()
    b.map("m").map("x").pncounter("y").increment()
    cluster.heal()
    cluster.wait_converged()
    a.expire("m", 100)
    a.map("m").replace({"x": {"y": 1}})
    assert a.get("m") == {"x": {"y": 1}} and a.ttl("m") > 90


def test_replace_repairs_an_object_that_was_removed_and_edited_apart(crdtsync_cluster):
    cluster = crdtsync_cluster(2)
    east, west = (node.map("cart") for node in cluster)
    east.replace(Cart("ada", {"a": Line(1, 1)}))
    cluster.wait_converged()
    cluster.partition(0)
    with east.edit(Cart) as emptied:
        emptied.lines.clear()
    time.sleep(0.002)  # within one millisecond, the nodes' random ids would decide which write is the later one
    with west.edit(Cart) as changed:
        changed.lines["a"].qty = 2
    cluster.heal()
    cluster.wait_converged()
    with pytest.raises(InvalidValue, match=r"price.*lines"):
        east.to(Cart)
    east.replace(changed)
    assert east.to(Cart) == changed


CRDTS = [
    ("pncounter", "increment", 5, 2),
    ("gcounter", "increment", 5, 7),
    ("boundedcounter", "increment", 5, 1),
    ("decimalcounter", "add", Decimal("0.1"), Decimal("0.3")),
    ("orset", "update", {1, 2}, {2, 3}),
    ("gset", "update", {1}, {1, 2}),
    ("mvregister", "set", "a", ["b"]),
    ("maxregister", "set", 5, 6),
    ("minregister", "set", 5, 4),
    ("lwwregister", "set", {"a": 1, "b": 2}, {"a": 1, "c": 3}),
]


def test_a_field_keeps_its_type(node):
    edited, replaced = node.map("edited"), node.map("replaced")
    wanted = {kind: new for kind, _, _, new in CRDTS}
    for record in edited, replaced:
        for kind, method, first, _ in CRDTS:
            getattr(getattr(record, kind)(kind), method)(first)
    with edited.edit(dict) as fields:
        fields.update(wanted)
    replaced.replace(wanted)
    for record in edited, replaced:
        assert {kind: getattr(record, kind)(kind).value for kind in wanted} == record.value == wanted


@pytest.mark.parametrize(
    ("kind", "method", "first", "new"),
    [("gcounter", "increment", 5, 4), ("pncounter", "increment", 5, None), ("pncounter", "increment", 5, 1.5),
     ("gset", "update", {1}, {2}), ("maxregister", "set", 5, 4), ("fwwregister", "set", 1, 2),
     ("ledger", "count", 1, 2)],
)  # fmt: skip
def test_a_change_that_the_type_cannot_make_is_refused(node, kind, method, first, new):
    record = node.map("m")
    getattr(getattr(record, kind)("field"), method)(first)
    record.replace({"field": first, "other": 1})
    with pytest.raises(FieldTypeError, match=f"'field'.*{kind}"), record.edit(dict) as fields:
        fields.update(field=new, other=2)
    assert record.value == {"field": first, "other": 1}


def test_an_edit_cannot_oversell(node):
    record = node.map("m")
    record.boundedcounter("stock").increment(1)
    with pytest.raises(Insufficient), record.edit(dict) as fields:
        fields.update(stock=0, sold=True)
        record.boundedcounter("stock").decrement()
    assert record.value == {"stock": 0}


def test_a_declared_type_holds_while_the_field_is_empty(node, define):
    Page = define(
        "Page", title=str, tags=(Annotated[set[str], ORSet], set), live=(Annotated[bool, Flag], False),
        hits=(dict[int, Annotated[int, PNCounter]], dict), place=(Annotated[dict[str, int], LWWRegister], dict),
    )  # fmt: skip
    record = node.map("page")
    record.replace(Page(title="a"))
    for tags, live in ({"x"}, True), (set(), False), ({"y"}, True):
        with record.edit(Page) as page:
            page.tags, page.live, page.hits[7], page.place = tags, live, page.hits.get(7, 0) + 1, {"x": 1}
        assert record.to(Page) == page
        assert (record.orset("tags").value, record.flag("live").value) == (tags, live)
    assert record.map("hits").pncounter("7").value == 3 and record.lwwregister("place").value == {"x": 1}


@pytest.mark.parametrize("field", [bool, (bool, True)])
def test_emptying_a_crdt_needs_an_empty_default(node, field):
    record = node.map("m")
    record.update({"title": "a"})
    record.flag("live").enable()
    with pytest.raises(InvalidValue, match=r"flag.*'live'"), record.edit(dataclass("P", title=str, live=field)) as page:
        page.live = False
    assert record["live"] is True


def test_a_deadline_is_kept_unless_a_new_one_is_given(node):
    Basket, record = dataclass("Basket", lines=dict[str, int]), node.map("b")
    record.replace(Basket({"a": 1}), ttl=100)
    for lines in {"b": 1}, {}, {"c": 1}:
        with record.edit(Basket) as basket:
            basket.lines = lines
        assert record.to(Basket) == basket and 90 < node.ttl("b") <= 100
    for fields in {"lines": {}}, {"other": 1}, {"other": {"a": 1}}:
        record.replace(fields)
        assert record.value == fields and 90 < node.ttl("b") <= 100
    with record.edit(dict, ttl=500):
        pass
    assert node.ttl("b") > 490
    with pytest.raises(InvalidValue), record.edit(dict, ttl="soon"):
        pytest.fail("the block must not run")


def test_emptying_a_nested_map_keeps_the_deadline_of_its_key(node):
    node.map("k").replace({"cart": {"lines": {"a": 1}}}, ttl=100)
    with node.map("k").map("cart").edit(dict) as cart:
        cart["lines"].clear()
    assert node.get("k") == {"cart": {"lines": {}}} and 90 < node.ttl("k") <= 100


def test_saving_joins_an_open_batch(node):
    one, other = node.map("one"), node.map("other")
    one.replace(Cart("ada"))
    with pytest.raises(ZeroDivisionError), node.batch():
        other.replace(Cart("bob"))
        raise ZeroDivisionError
    assert not other
    with node.batch():
        with one.edit(Cart) as cart:
            cart.lines["a"] = Line(1, 1)
        with one.edit(Cart) as cart:
            cart.lines["b"] = Line(2, 2)
        other.update({"stray": 1, "lines": {"stray": 1}})
        other.replace(Cart("bob"))
        assert one.to(Cart) == Cart("ada")
    assert one.to(Cart).lines.keys() == {"a", "b"} and other.value == {"owner": "bob", "lines": {}, "note": None}


def test_a_field_is_edited_under_the_name_that_it_is_stored_with(node):
    class Item(pydantic.BaseModel):
        list_price: int = pydantic.Field(alias="listPrice")
        kind: Literal["item"] = "item"

    record = node.map("m")
    for name in "list_price", "listPrice":
        record.replace({name: 1})
        with record.edit(Item) as item:
            item.list_price = 2
        assert record.value == {name: 2}
    record.replace(Item(listPrice=3))
    assert record.value == {"list_price": 3, "kind": "item"}


def test_frozen_objects_are_swapped_or_replaced(node):
    class Money(pydantic.BaseModel, frozen=True):
        amount: int
        currency: str

    Order, record = model("Order", total=Money), node.map("m")
    record.replace(Order(total=Money(amount=1, currency="EUR")))
    with record.edit(Order) as order:
        order.total = order.total.model_copy(update={"amount": 2})
        record.update({"total": {"currency": "GBP"}})
    with pytest.raises(pydantic.ValidationError, match="frozen"), record.map("total").edit(Money) as money:
        money.amount = 3
    assert record.map("total").to(Money) == Money(amount=2, currency="GBP")


def test_a_class_may_derive_fields(node):
    @dataclasses.dataclass
    class Sum:
        parts: list[int]
        total: int = 0

        def __post_init__(self):
            self.total = sum(self.parts)

    node.map("m").replace(Sum([1]))
    with node.map("m").edit(Sum) as edited:
        edited.parts.append(2)
    assert node.map("m").to(Sum).total == 3


def cycle():
    items = []
    items += [items, items]
    return items


@pytest.mark.parametrize(
    ("kind", "good", "bad", "error"),
    [(int, 1, "three", InvalidValue), (int, 1, None, InvalidValue), (float, 1.0, float("nan"), InvalidValue),
     (Any, 1, object(), InvalidValue), (Any, 1, {1: 2}, InvalidValue), (Any, 1, cycle(), InvalidValue),
     (Any, 1, Line(1, 2), InvalidValue), (dict[tuple[int, int], int], {}, {(1, 2): 3}, InvalidValue),
     (str, "", "\ud800", InvalidValue), (dict[str, int], {}, {"a\0": 1}, InvalidKey),
     (str, "", "x" * 2**21, ValueTooLarge)],
    ids=lambda value: type(value).__name__,
)  # fmt: skip
@pytest.mark.parametrize("deployment", ["embedded"], indirect=True)
def test_bad_input_names_the_field_and_writes_nothing(backing, define, kind, good, bad, error):
    Record, record = define("Record", title=str, culprit=kind), backing.map("m")
    record.replace(Record(title="a", culprit=good))
    before = events(backing)
    with pytest.raises(error, match="culprit"), record.edit(Record) as edited:
        edited.title, edited.culprit = "b", bad
    with pytest.raises(error, match="culprit"):
        record.replace(edited)
    assert events(backing) == before


def test_only_records_and_classes_are_accepted(node):
    for value in [1], None, Cart:
        with pytest.raises(InvalidValue, match="mapping"):
            node.map("m").replace(value)
    with pytest.raises(InvalidKey, match=r"\['a'\]\[1\]"):
        node.map("m").replace({"a": {1: 2}})
    with pytest.raises(InvalidValue), node.map("m").edit(Cart("ada")):
        pass


def test_replace_in_a_batch_takes_no_difference_to_an_outdated_counter(node):
    post = node.map("post")
    post.pncounter("likes").increment(5)
    with pytest.raises(BatchMisuse, match="already written"), node.batch():
        post.replace({"likes": 7})
        post.replace({"likes": 7})
    with node.batch():
        node.map("other").replace({"title": "a"})
        node.map("other").replace({"title": "b"})
        post.replace({"likes": 7})
    assert (node.get("post"), node.get("other")) == ({"likes": 7}, {"title": "b"})
