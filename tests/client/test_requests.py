"""The client's request encoder produces the same messages as the generated protobuf code."""

from __future__ import annotations

import random
import subprocess
import sys
from typing import Any

import pytest

from crdtsync.client.core import encode, questions
from crdtsync.datatypes.registry import BY_NAME, TYPE_NAMES, VERBS, everything_under
from crdtsync.errors import BadFrame
from crdtsync.rows import keys, txn, values
from crdtsync.rows.keys import Place
from crdtsync.transport.pb import data_pb2 as pb

STEPS = [1, 16, 17, 63, 64, -1, -64, -65, 127, 128, 2**31, -(2**31), 2**63 - 1, -(2**63 - 1)]


def place_of(place: Place) -> pb.Place:
    return pb.Place(key=place.name, path=place.fields, type=TYPE_NAMES.get(place.code, ""))


def message(verb: Any, place: Place, argument: Any) -> pb.Operation:
    made = pb.Operation(place=place_of(place), verb=verb.name)
    if type(argument) is int:
        made.argument.integer = argument
    elif type(argument) is list:
        made.arguments.values.extend(pb.Value(packed=element) for element in argument)
    elif verb.takes == txn.FIELD:
        made.argument.text = argument.decode()
    elif argument is not None:
        made.argument.packed = argument
    return made


def arguments(name: str, rng: random.Random) -> list[Any]:
    takes = VERBS[name].takes
    if takes in (txn.GROWTH, txn.STEP):
        return STEPS
    if takes in (txn.ELEMENTS, txn.ARGUMENTS):
        return [[values.encode(n) for n in range(count)] for count in (1, 3, 200)]
    if takes == txn.NOTHING:
        return [None]
    if takes == txn.FIELD:
        return [b"", "f\u00e9".encode(), b"x" * 255]
    return [values.encode(value) for value in (None, 1, "x" * 127, "x" * 128, b"y" * 70_000, [rng.random()])]


@pytest.mark.parametrize("name", sorted(VERBS))
def test_encoded_operations_match_the_generated_code(name: str) -> None:
    rng = random.Random(name)
    kind = name.partition(".")[0]
    places = [everything_under("k"), everything_under("k\u00e9y" * 40, "orset")]
    if kind in BY_NAME:
        code = BY_NAME[kind].code
        places = [keys.top("k", code), keys.top("x" * 255, code), keys.top("m", b"m").inside("", code),
                  keys.top("m", b"m").inside("f" * 200, b"m").inside("g\u00e9", code)]  # fmt: skip
    operations = [(VERBS[name], place, argument) for place in places for argument in arguments(name, rng)]
    read = pb.ApplyRequest.FromString(encode.apply("b\u00fccket", encode.operations(operations), "id", True, False))
    sent = [message(*operation) for operation in operations]
    assert list(read.operations) == sent
    assert (read.bucket, read.request_id, read.sync, read.without_token) == ("b\u00fccket", "id", True, True)


@pytest.mark.parametrize("with_token", [False, True])
def test_encoded_queries_match_the_generated_code(with_token: bool) -> None:
    inner = keys.top("k\u00e9y" * 40, b"m").inside("", b"m")
    places = [everything_under("k"), inner.slot(b"f" * 200), inner.inside("g\u00e9", b"o")]
    what = pb.Query(contains=pb.Value(packed=values.encode("x" * 20_000)))
    queries = [pb.Query(place=place_of(place), contains=what.contains) for place in places]
    expected = pb.ReadRequest(bucket="b", queries=queries, packed=True, token=with_token)
    assert encode.read("b", places, what.SerializeToString(), with_token) == expected.SerializeToString()


@pytest.mark.long
def test_client_does_not_import_storage_or_replication() -> None:
    code = (
        "import sys, crdtsync; crdtsync.connect, crdtsync.Client, crdtsync.aio.connect; import crdtsync.client.aio; "
        "print([n for n in ('lmdb', 'crdtsync.node', 'crdtsync.storage', 'crdtsync.replication') if n in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-W", "error", "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.parametrize("response", [
    b"", b"\xff", b"\x0a\x05", pb.ReadResponse(results=[pb.Result(truth=True)] * 2).SerializeToString(),
    pb.ReadResponse(results=[pb.Result(objects=pb.Objects())]).SerializeToString(),
])  # fmt: skip
def test_a_response_that_does_not_answer_the_question_is_refused(response: bytes) -> None:
    for question in (questions.EXISTS, questions.COUNT, questions.view("ttl"), questions.entries(b"")):
        with pytest.raises(BadFrame):
            question.answer_in(response, everything_under("k"))
