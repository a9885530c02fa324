"""Records, atomic calls and key-level calls, embedded and remote."""

import dataclasses
import enum
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal

import msgspec
import pydantic
import pytest

import crdtsync
from crdtsync import ClusterSettings
from crdtsync.errors import BatchMisuse, BatchTooLarge, FieldTypeError, InvalidKey, InvalidValue, NegativeStep


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Size:
    width: int
    height: int


@dataclasses.dataclass
class DataclassProduct:
    title: str
    price: Decimal
    colour: Colour
    launched: date
    tags: set[str]
    size: Size | None
    extras: dict[str, int]
    boxes: list[Size]


FIELDS = [(field.name, field.type) for field in dataclasses.fields(DataclassProduct)]
StructProduct = msgspec.defstruct("StructProduct", FIELDS)
ModelProduct = pydantic.create_model("ModelProduct", **{name: (kind, ...) for name, kind in FIELDS})
LAMP = {
    "title": "Lamp", "price": Decimal("9.90"), "colour": Colour.RED, "launched": date(2026, 1, 2), "tags": {"a", "b"},
    "size": Size(1, 2), "extras": {}, "boxes": [Size(3, 4)],
}  # fmt: skip
STORED = LAMP | {"colour": "red", "size": {"width": 1, "height": 2}, "boxes": [{"width": 3, "height": 4}]}


def events(node):
    return sum(node.clock().values())


@pytest.mark.parametrize("kind", [dict, DataclassProduct, StructProduct, ModelProduct])
def test_a_record_reads_back(node, kind):
    product = node.map("p")
    product.update(kind(**LAMP))
    assert product.value == dict(product) == dict(product.items()) == node.get("p") == STORED
    assert product.map("size").lwwregister("width").value == 1
    assert product.to(kind) == (STORED if kind is dict else kind(**LAMP))


def test_a_struct_is_stored_under_its_encoded_names(node):
    class Renamed(msgspec.Struct, rename="camel", tag=True):
        list_price: int
        note: str | msgspec.UnsetType = msgspec.UNSET

    node.map("p").update(Renamed(3))
    assert node.get("p") == {"listPrice": 3, "type": "Renamed"}
    assert node.map("p").to(Renamed) == Renamed(3)


@pytest.mark.parametrize("kind", [DataclassProduct, ModelProduct])
def test_a_conversion_error_names_the_record_and_the_field(node, kind):
    node.map("p").update(LAMP | {"launched": "soon"})
    with pytest.raises(InvalidValue, match=r"(?s)'p'.*launched"):
        node.map("p").to(kind)


def test_unchanged_fields_make_no_event(node):
    node.map("p").update(LAMP)
    before = events(node)
    node.map("p").update(LAMP)
    node.map("p")["title"] = "Lamp"
    node.map("p").update({})
    assert events(node) == before
    node.map("p").update(LAMP | {"title": "Desk lamp"})
    assert events(node) == before + 1


def test_items_are_read_written_and_deleted(node):
    product = node.map("p")
    product["title"], product["note"] = "Lamp", None
    assert (product["title"], product["note"]) == ("Lamp", None)
    assert (product.get("note", 1), product.get("nope", 1)) == (None, 1)
    del product["title"]
    for use in product.__getitem__, product.__delitem__:
        with pytest.raises(KeyError, match="title"):
            use("title")
    assert product.value == {"note": None}


def test_update_merges_nested_maps_and_assignment_replaces_them(node):
    product = node.map("p")
    product.update({"size": {"width": 1, "height": 2}})
    product.update({"size": {"depth": 3}})
    product.update({"size": {}})
    assert product["size"] == {"width": 1, "height": 2, "depth": 3}
    product["size"] = {"width": 1}
    assert product["size"] == {"width": 1}
    for value in None, {"a": {"b": 1}}, {}, {"a": 1}, 5:
        product["size"] = value
        assert product.value == {"size": value}
    product.update({"size": {"a": 1}})
    assert product.value == {"size": {"a": 1}}


def test_a_counter_field_is_not_overwritten(node):
    product = node.map("p")
    product.pncounter("stock").increment(5)
    product.update({"title": "Lamp", "stock": 5})
    with pytest.raises(FieldTypeError, match="pncounter"):
        product.update({"title": "Other", "stock": 4})
    assert product.value == {"title": "Lamp", "stock": 5}


def test_an_error_names_the_path_and_writes_nothing(node):
    with pytest.raises(InvalidValue, match=r"size.*boxes.*\[1\]"):
        node.map("p").update({"title": "Lamp", "size": {"boxes": [1, object()]}})
    with pytest.raises(InvalidKey, match=r"\['size'\]\[7\]"):
        node.map("p").update({"title": "Lamp", "size": {7: 1}})
    with pytest.raises(InvalidValue, match="mapping"):
        node.map("p").update([1])
    assert "p" not in node


def test_a_record_joins_an_open_batch(node):
    with pytest.raises(RuntimeError), node.batch():
        node.map("p").update(LAMP)
        node.map("p")["title"] = "Other"
        raise RuntimeError
    assert "p" not in node


def test_get_reads_any_type(node):
    node.pncounter("n").increment(2)
    node.lwwregister("none").set(None)
    node.flag("two").enable()
    node.gcounter("two").increment()
    assert node.get_many(["n", "none", "two", "nope"], "-") == [2, None, {"flag": True, "gcounter": 1}, "-"]
    assert (node.get("nope"), "none" in node, "nope" in node, node.get_many([])) == (None, True, False, [])
    node.delete("n")
    assert (node.get("n", "-"), "n" in node, "none" in node.bucket("other")) == ("-", False, False)


def test_many_records_are_one_batch(node):
    records = {f"p{number}": {"number": number} for number in range(1200)}
    node.update_many(records)
    assert node.get_many(records) == list(records.values())
    with pytest.raises(InvalidValue, match="'bad'"):
        node.update_many([("good", {"a": 1}), ("bad", {"a": object()})])
    assert "good" not in node


def test_add_returns_each_value_once(node):
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(lambda _: node.gcounter("ids").add(1), range(200))) == list(range(1, 201))
    assert [node.map("m").pncounter("n").add(n) for n in (5, -7, 0)] == [5, -2, -2]
    with pytest.raises(NegativeStep):
        node.gcounter("ids").add(-1)


def test_compare_and_set_has_one_winner(node):
    owner = node.lwwregister("owner")
    with ThreadPoolExecutor(8) as pool:
        won = list(pool.map(lambda name: owner.compare_and_set(None, name), range(16)))
    assert won.count(True) == 1 and owner.value == won.index(True)
    assert owner.compare_and_set(owner.value, {"a": [1]}) and owner.compare_and_set({"a": [1]}, "next")


def test_calls_with_results_are_refused_in_a_batch(node):
    with node.batch():
        with pytest.raises(BatchMisuse, match="returns a result"):
            node.pncounter("n").add(1)
        with pytest.raises(BatchMisuse):
            node.lwwregister("r").compare_and_set(None, 1)
    assert list(node.keys()) == []


@pytest.mark.parametrize(
    "remove",
    [lambda n: n.delete("m"), lambda n: n.map("m").orset("s").clear(), lambda n: n.map("m").remove("s")],
)
def test_an_object_larger_than_a_batch_can_be_removed(open_data, remove):
    node = open_data(cluster=ClusterSettings(value_bytes_max=4096, batch_bytes_max=16384))
    for start in range(0, 2500, 100):
        node.map("m").orset("s").update(range(start, start + 100))
    node.flag("n").enable()
    with pytest.raises(BatchTooLarge), node.batch():
        remove(node)
    assert len(node.map("m").orset("s")) == 2500
    remove(node)
    assert list(node.keys()) == ["n"]


def test_an_absent_record_is_a_key_error(node):
    with pytest.raises(KeyError, match="nope"):
        node.map("nope").to(dict)


def test_an_empty_mapping_is_replaced_by_a_map(node):
    node.map("m").update({"cart": {}})
    node.map("m").map("cart").pncounter("x").increment()
    assert node.get("m") == {"cart": {"x": 1}}


def test_an_empty_mapping_is_not_shown_beside_a_concurrent_map(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    cluster.partition(0)
    a.map("m").update({"cart": {}})
    b.map("m").update({"cart": {"y": 1}})
    cluster.heal()
    cluster.wait_converged()
    with crdtsync.serve(a, stop_grace=0.1) as server, crdtsync.connect(server.address) as client:
        for node in a, client:
            assert node.get("m") == node.map("m").value == dict(node.map("m")) == {"cart": {"y": 1}}


def test_a_strict_model_with_a_url_reads_back(node):
    class Page(pydantic.BaseModel, strict=True):
        url: pydantic.HttpUrl
        colour: Colour

    page = Page(url="https://shop.example/a", colour=Colour.RED)
    node.map("p").update(page)
    assert node.map("p")["url"] == "https://shop.example/a" and node.map("p").to(Page) == page
