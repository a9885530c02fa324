"""The routines of native/hub_json.pxi give what the parsers of JSON columns give, or leave the text to them."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub._native import packed_events, parse_row
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.mysql import values as mysql
from crdtsync.hub.connectors.mysql.charsets import utf8
from crdtsync.hub.connectors.mysql.rows import compiled_columns
from crdtsync.hub.connectors.postgres.copying import copy_text
from crdtsync.hub.kit import codec, jsontext
from crdtsync.hub.kit.json_null import JsonText, loads_exactly, loads_with_digits, loads_with_null, parsed
from crdtsync.hub.kit.packed import PackedEvent, PackedWrite, event_row
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.one_way import OneWay
from tests.hub.helpers import flow, packed, system
from tests.lengths import cases

TARGET = '[systems.b]\ntype = "postgres"\ndsn = "postgresql://127.0.0.1:1/none"' + flow("b", "out", 'resource = "t"')
TEXTS = st.text('ab1.0,"\\/\n\x7fé€😀', max_size=4) | st.just(300).map(lambda size: "x" * size)
FLOATS = st.decimals(-1000, 1000, places=3).map(float) | st.floats(allow_nan=False, allow_infinity=False)
SCALARS = st.none() | st.booleans() | st.integers() | st.integers(-200, 200) | FLOATS | TEXTS
LEAVES = SCALARS | SCALARS.map(lambda value: [value] * 17)
DOCUMENTS = st.recursive(LEAVES, lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner), max_leaves=6)
SPELLINGS = st.builds(
    json.dumps, DOCUMENTS, separators=st.sampled_from([(",", ":"), (", ", ": ")]), ensure_ascii=st.booleans()
)
UNUSUAL = [
    '{"a":1,"a":2}', '{"a": 1, "a": 2}', "[1.50]", '["1.50,"]', "[1.0]", "[-0]", "[-0.0]", "[01]", "[1.]", "[1e3]",
    "[1,]", "[,1]", '{"a"}', '{"a":}', "[nul]", "[1] ", "[1]]", '["\\', '["\\x"]', '["\\ud800"]', '["\t"]', "null", "",
    "[0.1234567890123456]", "[999999999999999999]", "[" * 9 + "]" * 9, "[" * 30 + "]" * 30,
    json.dumps(dict.fromkeys(map(str, range(70)))),
]  # fmt: skip
NOT_UTF8 = [bytes.fromhex(each) for each in ("c080", "e09fbf", "eda080", "f08fbfbf", "f4908080", "80", "e282")]


@st.composite
def texts(draw):
    """JSON, or JSON with one character replaced."""
    text = draw(SPELLINGS)
    if draw(st.integers(0, 3)):
        return text
    at = draw(st.integers(0, len(text) - 1))
    return text[:at] + draw(st.sampled_from(["", *' "\\,:0.-e[]{}'])) + text[at + 1 :]


def with_unusual_texts(test):
    for text in UNUSUAL:
        test = example(text)(test)
    return test


@settings(max_examples=cases(150), deadline=None)
@given(texts())
@with_unusual_texts
def test_a_column_of_postgresql_is_packed_as_its_parser_reads_it(text):
    for parser in jsontext.loads, loads_with_null, loads_with_digits, loads_exactly:
        columns = [("document", parser)]
        (event,) = packed_events("", columns, [(text,)], 1, PackedEvent)
        assert event_row(event)[1] == codec.pack(parse_row(columns, (text,))), parser


@pytest.mark.parametrize("keeps_text", [False, True])
def test_a_column_of_mysql_needs_its_parser_only_for_unusual_texts(keeps_text):
    reference, parsed_texts = mysql.json_parser(utf8, keeps_null=True, keeps_text=keeps_text), []

    def parser(raw):
        parsed_texts.append(raw)
        return reference(raw)

    columns = compiled_columns([("c", parser, mysql.json_form("utf8mb4", keeps_text=keeps_text), 0, 0, 0, 0)])
    ordinary = ['{"a":[1,-2,null],"é€😀":{"b":true}}', '{"a": "b\\"", "c": [1.5]}']
    for raw in [text.encode() for text in ordinary + UNUSUAL]:
        assert columns.packed([raw]) == codec.pack({"c": reference(raw)}), raw
    assert not {text.encode() for text in ordinary} & set(parsed_texts)
    for raw in [b'["%b"]' % each for each in NOT_UTF8]:
        columns.packed([raw])
        assert parsed_texts[-1] == raw


@settings(max_examples=cases(15), deadline=None)
@given(st.lists(texts(), min_size=5, max_size=10))
@example(UNUSUAL)
def test_maps_and_copied_rows_get_the_same_documents(some):
    documents = [*map(JsonText, some), *(parsed(loads_exactly(text)) for text in some)]
    events = [Event("", {"id": n, "c": each}, time=1.0, version=1, type="insert") for n, each in enumerate(documents)]
    keys = [str(n) for n in range(len(events))]
    with crdtsync.open(None) as node, crdtsync.open(None) as expected:
        config = parse("[entities.item]" + system("a") + flow("a", "in") + TARGET)
        pipeline = Pipeline(node, config)
        Intake(pipeline, "a").apply(list(map(packed, events)), Origin("stream", 2.0))
        expected.update_many({f"item:{n}": {"c": parsed(each)} for n, each in enumerate(documents)}, nested=False)
        assert repr([node.get(f"item:{key}") for key in keys]) == repr([expected.get(f"item:{key}") for key in keys])
        _, route = pipeline.routes.values()
        writes = [item.write for item in OneWay(pipeline, route).plan(keys).items]
    columns = [SimpleNamespace(parser=parser, nullable=True, is_plain_array=False) for parser in (int, jsontext.loads)]
    assert PackedWrite in map(type, writes)
    from_stored_rows = copy_text(writes, ("id", "c"), 1, columns)
    assert from_stored_rows == copy_text([replace(write) for write in writes], ("id", "c"), 1, columns)  # decoded
