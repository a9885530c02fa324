"""A connector's bug is named with its place, and a wrong object with its field."""

import json
import runpy
from datetime import datetime
from decimal import Decimal
from http import HTTPStatus
from types import MappingProxyType

import pytest

from crdtsync.hub import Backlog, Event, Gap, Page, Range, Receipt, Result, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.connector_faults import (
    ConnectorBug,
    check_epoch,
    check_events,
    check_page,
    check_range,
    check_receipt,
    check_results,
    describe,
)

PERSONAL = "ada@example.com"
WRITES = [Write("A", {"id": "A"}, {}, {})]


def caught(call, *arguments):
    with pytest.raises(Exception) as info:
        call(*arguments)
    return info.value


def bug(check, *arguments):
    with pytest.raises(ConnectorBug) as info:
        check(*arguments)
    assert PERSONAL not in str(info.value)
    return str(info.value)


def test_the_place_is_in_the_connector_and_not_in_what_it_calls():
    def write(call, argument):
        call(argument)

    place = f"at {__file__}:{write.__code__.co_firstlineno + 1} in write: "
    assert describe(caught(write, json.loads, "{")).startswith(f"JSONDecodeError {place}Expecting")
    assert describe(caught(write, codec.pack, object())).startswith(f"TypeError {place}The hub cannot store")
    assert describe(caught(write, pytest.approx, {1})).startswith(f"TypeError {place}")


def test_an_installed_connector_is_told_from_the_libraries_beside_it(tmp_path):
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / "client.py").write_text("def send():\n    raise KeyError\n")
    (folder / "lines.py").write_text(
        "from crdtsync.hub import Connector\nclass Lines(Connector):\n    def write(self, send):\n        send()\n"
    )
    client, lines = (runpy.run_path(str(folder / f"{name}.py"), run_name=name) for name in ("client", "lines"))
    error = caught(lines["Lines"].write, None, client["send"])
    assert describe(error) == f"KeyError at {folder / 'lines.py'}:4 in write"


def test_an_error_without_a_frame_of_a_connector():
    error = caught(codec.pack, object())
    error.__traceback__ = error.__traceback__.tb_next
    assert describe(error).startswith(f"TypeError at {codec.__file__}:")
    assert describe(ValueError("never raised")) == "ValueError: never raised"
    assert describe(ConnectorBug("`poll` yielded None.")) == "The connector has a bug: `poll` yielded None."
    assert not issubclass(ConnectorBug, TypeError | ValueError)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"data": PERSONAL}, "`data` is a str. It must be a dict."),
        ({"data": None}, "`data` is None"),
        ({"time": datetime(2026, 1, 1)}, "`time` is a datetime. It must be seconds since 1970"),
        ({"version": PERSONAL}, "`version` is a str"),
        ({"aliases": PERSONAL}, "`aliases` is a str. It must be a list of str."),
        ({"id": 7}, "`id` is an int"),
        ({"id": None}, "`id` is None"),
        ({"resource": {"id": PERSONAL}}, "`resource` is a dict"),
        ({"correlation": 7}, "`correlation` is an int"),
        ({"transaction": 7}, "`transaction` is an int"),
        ({"previous": PERSONAL}, "`previous` is a str"),
    ],
)
def test_a_wrong_field_of_an_event_is_named(fields, message):
    events = [Event("items", {}), Event(**{"resource": "items", "data": {}, **fields})]
    assert f"`poll` yielded an Event whose {message}" in bug(check_page, Page(events), "poll")
    assert f"`fetch` returned an Event whose {message}" in bug(check_events, events, "fetch")
    assert f"`receive` returned an Event whose {message}" in bug(check_receipt, Receipt(events))


@pytest.mark.parametrize(
    ("check", "arguments", "message"),
    [
        (check_page, ([], "scan"), "`scan` yielded a list. It must yield Page"),
        (check_page, (Page(None), "scan"), "`scan` yielded a Page whose `events` is None"),
        (check_page, (Page([{"id": PERSONAL}]), "scan"), "a dict in place of an Event"),
        (check_page, (Page([], {PERSONAL}), "poll"), "`position`, a set, cannot be stored"),
        (check_page, (Page([], {"after": {PERSONAL}}), "poll"), "`position`, a dict, cannot be stored"),
        (check_page, (Page(total="7"), "scan"), "`total` is a str"),
        (check_page, (Page(gaps=Gap("It was lost.")), "stream"), "`gaps` is a Gap. It must be a list"),
        (check_page, (Page(gaps=[PERSONAL]), "stream"), "a str in place of a Gap"),
        (check_page, (Page(gaps=[Gap("")]), "stream"), "no text as its `reason`"),
        (check_page, (Page(gaps=[Gap("It is gone.", "items")]), "stream"), '`kind` that is none of "lost"'),
        (check_page, (Page(gaps=[Gap("It is gone.", resource=None)]), "poll"), "`Gap.resource` is None"),
        (check_page, (Page(backlog=7), "stream"), "`backlog` is an int"),
        (check_page, (Page(backlog=Backlog(-1)), "stream"), "`Backlog.size` is an int. It must be an int that is not"),
        (check_page, (Page(backlog=Backlog(1, 2.5)), "stream"), "`Backlog.unit` is a float"),
        (check_page, (Page(backlog=Backlog(1, seconds=float("nan"))), "stream"), "`Backlog.seconds` is a float"),
        (check_page, (Page(blocked=["items"]), "stream"), "`blocked` is a list"),
        (check_page, (Page(blocked={"items": KeyError(PERSONAL)}), "stream"), "`blocked` is a dict"),
        (check_range, (Page(), None, None, ""), "`read_range` returned a Page"),
        (check_range, (Range(None, 7, []), None, None, ""), "`checksum` is an int"),
        (check_range, (Range(None, "c", [{}]), None, None, ""), "a dict in place of an Event"),
        (check_range, (Range(None, "c", None), None, None, ""), "its checksum is not the known one"),
        (check_range, (Range("b", "c", None), "a", "z", "c"), "it is cut short"),
        (check_range, (Range("a", "c", []), "a", "z", ""), "`end` does not follow `after`"),
        (check_range, (Range(None, "c", []), "a", "z", ""), "`end` does not follow `after`"),
        (check_epoch, (7,), "`data_epoch` returned an int"),
        (check_events, (None, "fetch"), "`fetch` returned None. It must be a list"),
        (check_events, ((event for event in ()), "fetch"), "`fetch` returned a generator"),
        (check_receipt, (None,), "`receive` returned None"),
        (check_receipt, (Receipt(status="200"),), "`status` is a str"),
        (check_receipt, (Receipt(body=PERSONAL),), "`body` is a str. It must be bytes."),
        (check_receipt, (Receipt(content_type=None),), "`content_type` is None"),
        (check_results, (None, WRITES), "`write` returned None"),
        (check_results, ([], WRITES), "0 results for 1 writes"),
        (check_results, ([True], WRITES), "a bool in place of a Result"),
        (check_results, ([Result("failed")], WRITES), '`status` is none of "ok", "retry"'),
        (check_results, ([Result("rejected", KeyError(PERSONAL))], WRITES), "`reason` is a KeyError"),
        (check_results, ([Result("retry", retry_after="5")], WRITES), "`retry_after` is a str"),
        (check_results, ([Result(event={"id": PERSONAL})], WRITES), "`event` is a dict"),
        (check_results, ([Result(event=Event("", {}, version="1"))], WRITES), "with an Event whose `version` is a str"),
    ],
)
def test_a_wrong_return_value_is_explained(check, arguments, message):
    assert message in bug(check, *arguments)


def test_what_the_hub_can_work_with_passes():
    events = (
        Event("items", MappingProxyType({"id": 1}), version=Decimal(1), time=1, aliases=None, correlation=None),
        Event(None, None, deleted=1, aliases=["7"], type=None, previous={"id": 2}),
        Event("items", b"\xff", error="It is not JSON."),
    )
    assert check_page(Page(events, ("a", datetime(2026, 1, 1)), 3.0), "scan") is None
    assert check_receipt(Receipt(events, HTTPStatus.ACCEPTED, bytearray(b"ok"))) is None
    for result in Result(reason=None, retry_after=None), Result("retry", OSError()), Result(event=Event("", {}, id=7)):
        assert check_results((result,), WRITES) is None
