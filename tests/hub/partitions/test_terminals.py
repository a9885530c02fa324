"""A partition's inlet and seat never report as stored or committed what is not."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Backlog, Event, Gap, Page, Result, TransactionRefused, Unavailable, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.stages.partitions import inlet, remote, seat
from crdtsync.hub.stages.partitions.parcels import Parcel
from crdtsync.hub.stages.partitions.seat import JointConnector, Outcome, Round

PARCEL, FLOW = Parcel(Page([Event("item", {"id": 1}, aliases=[])]), 1, None), SimpleNamespace(name="shop.item")
WRITE = Write("1", {"id": "1"}, {"size": 1}, {"size": 1})


@pytest.fixture(autouse=True)
def calls_do_not_wait(monkeypatch):
    for module in inlet, seat:
        monkeypatch.setattr(module, "WAIT_SECONDS", 0)


@pytest.fixture
def offered():
    made = inlet.Inlet(lambda namings: (0, None))
    made.attach("first", None)
    assert not made.offer("first", PARCEL)
    return made


def test_a_parcel_is_stored_only_once_the_partition_has_finished_it(offered):
    assert (offered.take(0).parcel, offered.wait("first")) == (PARCEL, False)
    with pytest.raises(Unavailable, match="still storing"):
        offered.attach("second", None)
    offered.finish()
    assert (offered.wait("first"), offered.take(0)) == (True, None)


def test_after_a_failure_only_a_new_connection_can_send_parcels(offered):
    offered.take(0), offered.finish("The disk is full.")
    for call in lambda: offered.wait("first"), lambda: offered.offer("first", PARCEL):
        with pytest.raises(Unavailable, match="full"):
            call()
    assert offered.take(0) is None
    offered.attach("second", None)
    assert not offered.offer("second", PARCEL)


@pytest.mark.parametrize(
    ("end", "reason"), [(lambda it: it.attach("second", None), "again"), (inlet.Inlet.close, "stopped")]
)
def test_a_parcel_that_was_dropped_does_not_count_as_stored(offered, end, reason):
    end(offered)
    with pytest.raises(Unavailable, match=reason):
        offered.wait("first")


def test_a_parcel_keeps_all_that_its_page_says_on_the_way_to_another_node():
    page = Page(
        PARCEL.page.events, 5, None, True, [Gap("Lost.", "failover", "item")], Backlog(3), {"f": "Why."}, False, True
    )
    parcel = Parcel(page, 7, None, {"a": 1})
    assert Parcel.from_row(codec.unpack(codec.pack(parcel.as_row()))) == parcel


def test_new_findings_come_with_their_own_parcel_and_are_not_lost_by_a_join():
    page = Page(PARCEL.page.events, acknowledges=False)
    plain, with_findings = Parcel(page, 1, 5.0), Parcel(page, 2, 6.0, {"a": 1})
    assert (plain.joined_with(with_findings), with_findings.joined_with(plain).findings) == (None, {"a": 1})


def test_a_large_call_crosses_in_pieces_and_fails_if_one_is_missing(monkeypatch):
    monkeypatch.setattr(remote, "PIECE_BYTES", 4)
    terminal = remote.Terminal(SimpleNamespace(read=lambda question: question * 2))
    node = SimpleNamespace(call=lambda *call, timeout: codec.pack(terminal.answer("main", *codec.unpack(call[2])[1:])))
    assert remote.RemoteOutlet(node, "other", "", ("outlet", 0, ""), 1).read(["a long text"]) == ["a long text"] * 2
    with pytest.raises(Unavailable):
        terminal.answer("main", "last", 1, b"text")


def joined(*replies):
    """Return a connector, its round, which has these replies, and the writes that it makes by itself."""
    round, alone = Round("r", [FLOW.name], lambda: False), []
    own = SimpleNamespace(system=SimpleNamespace(settings=None), flows=[], folder=None, has_json_null=False)
    own.can, own.transaction = lambda method: False, nullcontext
    own.write = lambda flow, writes: alone.extend(writes) or [Result(reason="alone")]
    for reply in replies:
        round.replies.put(reply)
    return JointConnector(own, round), round, alone


def requests_of(round):
    return [round.requests.get().kind for _ in range(round.requests.qsize())]


@pytest.mark.parametrize(
    ("result", "outcome", "is_repeated"),
    [(Result(), "committed", False), (Result(), "refused", True), (Result(is_committed=True), "refused", False)],
)
def test_a_write_is_repeated_alone_only_if_the_round_has_certainly_undone_it(result, outcome, is_repeated):
    connector, round, alone = joined([result], Outcome(outcome))
    assert connector.write(FLOW, [WRITE]) == [Result(reason="alone") if is_repeated else result]
    assert (alone, requests_of(round)) == ([WRITE] * is_repeated, ["write", "commit"])


def test_a_write_whose_round_has_an_unknown_outcome_fails():
    connector, _, alone = joined([Result()], Outcome("failed", "Nobody knows."))
    with pytest.raises(Unavailable, match="Nobody knows"):
        connector.write(FLOW, [WRITE])
    assert not alone


@pytest.mark.parametrize(("error", "last"), [(Unavailable("Down."), "fail"), (TransactionRefused("No."), "abort")])
def test_a_partition_that_cannot_finish_its_part_asks_for_no_commit(error, last):
    connector, round, _ = joined()
    with pytest.raises(type(error)), connector.transaction():
        raise error
    assert requests_of(round) == [last]


def test_a_round_gets_only_its_own_outcome_and_fails_when_the_main_hub_starts_again():
    place = seat.Seat(lambda: False)
    assert place.sit(lambda: {FLOW.name: True}, 0) is None
    assert (place.ready(), place.begin("r", [FLOW.name]).kind) == ({FLOW.name: True}, "working")
    round = place.sit(dict, 0)
    place.end("earlier", Outcome("committed"))
    with pytest.raises(Unavailable):
        place.answer("earlier", [Result()])
    assert (place.ready(), round.replies.get_nowait().kind) == (None, "failed")
