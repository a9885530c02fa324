"""Reading objects when a node sends malformed responses, or when objects disappear during the read."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from crdtsync.client.objects import ScanPage, objects
from crdtsync.errors import BadFrame
from crdtsync.files.dump.contents import Contents
from crdtsync.transport.pb import data_pb2 as pb

EXISTS, MISSING, NONE = pb.Result(truth=True), pb.Result(truth=False), pb.Result(value=pb.Value(none=True))
LARGE = pb.Item(key="k", type="mvregister", omitted=True)
FLAG = pb.Item(key="k", type="flag", value=pb.Value(boolean=True))


def bucket(*responses: Sequence[pb.Result] | Exception) -> Any:
    """Return a fake bucket whose node sends these responses in order."""
    pending = list(responses)

    def run(call: object) -> Any:
        results = pending.pop(0)
        if isinstance(results, Exception):
            raise results
        return None, [pb.ReadResponse(results=results).SerializeToString()], True

    connection = SimpleNamespace(caller=SimpleNamespace(make=lambda call: call), run=run)
    return SimpleNamespace(name="default", _conn=connection)


def test_wrong_number_of_results_is_rejected() -> None:
    one = pb.Result(objects=pb.Objects())
    for results in ((), (one, one)):
        with pytest.raises(BadFrame, match="1 queries"):
            objects(bucket(results), "k", ())
        with pytest.raises(BadFrame, match="3 queries"):
            list(Contents(bucket((NONE, EXISTS), results)).of(ScanPage([LARGE], b"", deadlines=True)))


def test_large_object_deleted_before_it_is_read_is_skipped() -> None:
    for results in ((MISSING, NONE, MISSING), (EXISTS, NONE, MISSING), (MISSING, NONE, EXISTS)):
        assert list(Contents(bucket((NONE, EXISTS), results)).of(ScanPage([LARGE], b"", deadlines=True))) == []


def test_a_key_that_expires_after_it_is_listed_is_not_exported_as_permanent() -> None:
    assert list(Contents(bucket((NONE, MISSING))).of(ScanPage([FLAG], b"", deadlines=True))) == []


def test_deadlines_are_not_queried_in_a_bucket_without_any() -> None:
    assert [one.value for one in Contents(bucket()).of(ScanPage([FLAG], b""))] == [True]
