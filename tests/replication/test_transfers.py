"""Transfers in progress: ordering, flow control, timeouts and limits."""

from __future__ import annotations

from typing import Any

import pytest

from crdtsync.replication import messages as m
from crdtsync.replication.effects import Send
from crdtsync.replication.sync.transfers import SLICE_DELAY_MAX, SLICE_PAUSE
from tests.replication.cluster import BUCKET, Cluster, Node, linked
from tests.replication.test_gossip import mesh, sent


def behind(count: int = 40, **settings: object) -> tuple[Cluster, Node, Node]:
    """Return two partitioned members, of which the second lacks several chunks of rows."""
    cluster, nodes = mesh(2, part_bytes=1024, **settings)
    cluster.cut("n0", "n1")
    for number in range(count):
        nodes[0].add("k", f"{number}".ljust(100))
    cluster.run(1.0)
    cluster.sent.clear()
    return cluster, nodes[0], nodes[1]


def heal(cluster: Cluster) -> None:
    cluster.heal()
    cluster.until(lambda: all(node.engine.reachable() for node in cluster.up()), 20.0)


def test_chunks_in_flight_are_limited_by_credit() -> None:
    cluster, server, _reader = behind()
    cluster.lose = lambda one, two, message: isinstance(message, m.Credit)
    heal(cluster)
    cluster.run(3.0)
    parts = [part for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part) and not part.push]
    assert [part.number for part in parts] == list(range(server.tuning.credit_parts))
    cluster.lose = lambda one, two, message: False
    cluster.until(cluster.equal, 60.0)
    assert server.engine.transfers.served == {}


def test_stalled_transfer_times_out_and_is_requested_again() -> None:
    cluster, _server, reader = behind()
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    heal(cluster)
    cluster.until(lambda: reader.engine.ctx.counters["transfer_timeouts"] > 0, 60.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(cluster.equal, 60.0)


@pytest.mark.parametrize("outage", [0.1, 12.0])
def test_a_join_ends_over_a_line_that_is_cut_again_and_again(outage: float) -> None:
    cluster, (server,) = mesh(1, part_bytes=4096)
    for number in range(600):
        server.add(f"k{number}", "x" * 1000)
    cluster.run(1.0)
    cuts: list[float] = []
    chunks = iter(range(1, 10**6))

    def cut_sometimes(one: object, two: object, message: m.Message) -> bool:
        if isinstance(message, m.Part) and next(chunks) % 35 == 0:
            cuts.append(cluster.now)
            cluster.at(0.0, lambda: cluster.cut("n0", "new"))
            cluster.at(outage, cluster.heal)
        return False

    cluster.lose = cut_sometimes
    joiner = cluster.node("new", join=(server.address,))
    joiner.start()
    cluster.until(lambda: joiner.engine.state == "member" and cluster.equal(), 200.0)
    assert len(cuts) > 2 and server.engine.ctx.counters["rows_sent"] <= 1.5 * 600


@pytest.mark.parametrize("sponsor_dies", [False, True])
def test_a_join_keeps_a_live_sponsor_if_another_member_answers_first_after_an_outage(sponsor_dies: bool) -> None:
    cluster, members = mesh(2, part_bytes=1024, transfer_bytes_max=16_384)
    for number in range(100):
        members[0].add(f"k{number}", "x" * 1000)
    cluster.until(cluster.equal)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and message.number > 20
    joiner = cluster.node("new", join=(members[0].address,))
    joiner.start()
    cluster.until(lambda: bool(joiner.store.staging.names()))
    other, sponsor = sorted(members, key=lambda member: member.name == joiner.engine.bootstrap.sponsor)
    for member in members:
        cluster.cut(member.name, "new")
    cluster.run(20.0)
    cluster.lose = lambda *given: False
    cluster.heal()
    cluster.cut(sponsor.name, "new")
    cluster.until(lambda: linked(joiner, other))
    cluster.run(0.2)
    cluster.heal()
    if sponsor_dies:
        sponsor.kill()
    cluster.until(lambda: joiner.engine.state == "member" and cluster.equal())
    assert joiner.engine.ctx.counters["sponsors_lost"] == sponsor_dies


@pytest.mark.parametrize(("events_per_second", "timeouts"), [(1, 0), (20, 2)])
def test_a_large_delta_may_take_long_to_read(
    monkeypatch: pytest.MonkeyPatch, events_per_second: int, timeouts: int
) -> None:
    monkeypatch.setattr("crdtsync.replication.sync.transfers.READ_EVENTS_PER_SECOND", events_per_second)
    monkeypatch.setattr("crdtsync.replication.sync.transfers.SLICE_PAUSE", 0.5)
    cluster, server, reader = behind()
    answering = server.engine.ctx.replica.answering

    def slowly(*given: Any) -> Any:
        yield from [None] * 50
        return (yield from answering(*given))

    monkeypatch.setattr(server.engine.ctx.replica, "answering", slowly)
    heal(cluster)
    cluster.until(cluster.equal, 60.0)
    assert reader.engine.ctx.counters["transfer_timeouts"] == timeouts


def collect_parts(server: Node, link: int) -> list[m.Part]:
    """Act as the reader of one pull and return all its chunks."""
    parts: list[m.Part] = []
    server.engine.take_effects()
    server.engine.receive(link, m.Pull(transfer=77, bucket=BUCKET, clock={}), server.cluster.now, 0)
    while True:
        new = parts_after_turns(server)
        parts += new
        if not new or new[-1].last:
            return parts
        credit = m.Credit(transfer=77, push=False, number=parts[-1].number, window=4)
        server.engine.receive(link, credit, server.cluster.now, 0)


def parts_after_turns(server: Node) -> list[m.Part]:
    """Run the server until it has no more work, and return the chunks that it sent for pulls."""
    effects, now = server.engine.take_effects(), server.engine.ctx.now
    while any(served.has_work() for served in server.engine.transfers.served.values()):
        now += SLICE_PAUSE + SLICE_DELAY_MAX
        server.engine.tick(now, 0)
        effects += server.engine.take_effects()
    return [e.message for e in effects if isinstance(e, Send) and isinstance(e.message, m.Part) and not e.message.push]


def pending_pull() -> tuple[Cluster, Node, list[m.Part], int]:
    """Return a cluster, a reader with a pull outstanding, the chunks of the response, and the link for them."""
    cluster, server, reader = behind(count=100)
    cluster.lose = lambda one, two, message: isinstance(message, m.Pull)
    heal(cluster)
    link = server.engine.ctx.peers["n1"].link
    assert link is not None
    parts = collect_parts(server, link.number)
    cluster.until(lambda: BUCKET in reader.engine.transfers.asked, 5.0)
    asked = reader.engine.transfers.asked[BUCKET]
    first = [m.Part(**{**_fields(part), "transfer": asked.pull.transfer}) for part in parts]
    first[0] = m.Part(**{**_fields(first[0]), "base": asked.pull.clock})
    return cluster, reader, first, asked.link.number


def _fields(part: m.Part) -> dict[str, object]:
    return {name: getattr(part, name) for name in part.__struct_fields__}


def test_pushes_are_interleaved_with_the_chunks_of_a_transfer() -> None:
    cluster, nodes = mesh(3, part_bytes=1024)
    server = nodes[0]
    for number in range(40):
        server.add("k", f"{number}".ljust(100))
    cluster.until(cluster.equal, 20.0)
    link = server.engine.ctx.peers["n2"].link
    assert link is not None
    pull = m.Pull(transfer=link.pulled[BUCKET] + 1, bucket=BUCKET, clock={})
    server.engine.receive(link.number, pull, cluster.now, cluster.wall_ms())
    server.add("k", "urgent")
    effects, now = server.engine.take_effects(), cluster.now
    for _ in range(20):
        now += server.config.push_delay
        server.engine.tick(now, cluster.wall_ms())
        effects += server.engine.take_effects()
    order = [e.message.push for e in effects if isinstance(e, Send) and isinstance(e.message, m.Part)]
    assert order.count(False) == server.tuning.credit_parts
    assert order.count(True) == 1 and order[-1] is False  # only to the third member, which is not pulling


@pytest.mark.parametrize("order", ["straight", "swapped", "doubled"])
def test_chunks_may_be_reordered_within_the_window(order: str) -> None:
    cluster, reader, parts, link = pending_pull()
    if order == "swapped":
        parts = [part for at in range(0, len(parts), 2) for part in reversed(parts[at : at + 2])]
    elif order == "doubled":
        parts = [part for part in parts for _ in range(2)]
    for part in parts:
        assert reader.live() == ["k/first"]
        reader.engine.receive(link, part, cluster.now, cluster.wall_ms())
        if BUCKET not in reader.engine.transfers.asked:
            break
    assert len(reader.live()) == 101
    assert reader.engine.ctx.counters["peer_faults"] == 0


def test_chunk_beyond_the_window_ends_the_transfer() -> None:
    cluster, reader, parts, link = pending_pull()
    reader.engine.receive(link, parts[-1], cluster.now, cluster.wall_ms())
    assert reader.engine.ctx.counters["bad_transfer"] == 1
    assert BUCKET not in reader.engine.transfers.asked
    assert reader.live() == ["k/first"]


def test_chunk_with_the_wrong_base_ends_the_transfer() -> None:
    cluster, reader, parts, link = pending_pull()
    wrong = m.Part(**{**_fields(parts[0]), "base": {}})
    reader.engine.receive(link, wrong, cluster.now, cluster.wall_ms())
    assert reader.engine.ctx.counters["bad_transfer"] == 1
    assert BUCKET not in reader.engine.transfers.asked


def test_faulty_sender_is_not_pulled_from_for_a_while() -> None:
    cluster, reader, parts, link = pending_pull()
    cluster.lose = lambda one, two, message: False
    reader.engine.receive(link, parts[-1], cluster.now, cluster.wall_ms())
    cluster.settle(reader)
    asked = len(sent(cluster, m.Pull))
    cluster.run(0.3)
    assert len(sent(cluster, m.Pull)) == asked
    cluster.until(cluster.equal, 20.0)


def test_outgoing_transfers_are_limited_by_transfers_out_max() -> None:
    cluster, server, _reader = behind(transfers_out_max=1)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part | m.Pull)
    heal(cluster)
    link = server.engine.ctx.peers["n1"].link
    assert link is not None
    server.engine.take_effects()
    for transfer, bucket in ((1, BUCKET), (2, "other")):
        pull = m.Pull(transfer=transfer, bucket=bucket, clock={})
        server.engine.receive(link.number, pull, cluster.now, cluster.wall_ms())
    aborts = [e.message for e in server.engine.take_effects() if isinstance(e, Send) and isinstance(e.message, m.Abort)]
    assert [(abort.transfer, abort.code) for abort in aborts] == [(2, "busy")]


def test_new_pull_replaces_the_previous_one() -> None:
    cluster, server, _reader = behind()
    cluster.lose = lambda one, two, message: isinstance(message, m.Part | m.Pull)
    heal(cluster)
    link = server.engine.ctx.peers["n1"].link
    assert link is not None
    for transfer in range(1, 20):
        pull = m.Pull(transfer=transfer, bucket=BUCKET, clock={})
        server.engine.receive(link.number, pull, cluster.now, cluster.wall_ms())
    assert [key[1] for key in server.engine.transfers.served] == [19]


def test_abort_from_the_reader_ends_the_transfer() -> None:
    cluster, server, _reader = behind()
    cluster.lose = lambda one, two, message: isinstance(message, m.Part | m.Pull)
    heal(cluster)
    link = server.engine.ctx.peers["n1"].link
    assert link is not None
    server.engine.receive(link.number, m.Pull(transfer=1, bucket=BUCKET, clock={}), cluster.now, cluster.wall_ms())
    assert server.engine.transfers.served
    server.engine.receive(link.number, m.Abort(transfer=1, push=False, code="gone"), cluster.now, cluster.wall_ms())
    assert not server.engine.transfers.served


def test_reader_with_a_smaller_transfer_limit_catches_up() -> None:
    """It must not keep rejecting and requesting a delta of more than four times its own `transfer_bytes_max`."""
    cluster, server, reader = behind(count=200)
    reader.kill()
    reader.start(transfer_bytes_max=2000, join=(server.address,))
    cluster.heal()
    cluster.until(cluster.equal, 30.0)
    assert not reader.engine.ctx.counters["bad_transfer"]


def test_status_shows_a_snapshot_in_progress() -> None:
    cluster, server, reader = behind(count=200, transfer_bytes_max=4096)
    heal(cluster)
    cluster.until(lambda: any(one["long"] for one in reader.engine.status()["transfers"]["in"]), 10.0)
    assert server.engine.status()["transfers"]["out"][0]["to"] == "n1"
    assert reader.engine.status()["peers"]["n0"]["behind"][BUCKET] == 200
    cluster.until(cluster.equal, 30.0)
    assert reader.engine.status()["peers"]["n0"]["behind"][BUCKET] == 0


def test_corruption_in_a_bucket_being_replaced_does_not_restart_the_snapshot() -> None:
    """The resync is already replacing the corrupt state, so there is nothing more to discard."""
    cluster, server, reader = behind(count=200, transfer_bytes_max=4096)
    reader.damage("k", "first")
    server.engine.evict("n1", True, cluster.now)
    cluster.settle(server)
    parts = 0

    def interrupted(one: str, two: str, message: object) -> bool:
        """Drop all chunks after the first few."""
        nonlocal parts
        parts += isinstance(message, m.Part) and one == "n0"
        return isinstance(message, m.Part) and parts > 6

    cluster.lose = interrupted  # type: ignore[assignment]
    cluster.heal()
    cluster.until(lambda: reader.engine.ctx.counters["transfer_timeouts"] > 0, 60.0)
    cluster.run(3.0)
    staged = reader.store.staging.progress(BUCKET)
    assert staged is not None, "the snapshot resumes where it stopped"
    resumed = [pull for _, _, pull in sent(cluster, m.Pull) if isinstance(pull, m.Pull) and pull.scan_from]
    assert [pull.scan_from for pull in resumed] == [staged[1]]
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: reader.engine.state == "member" and cluster.equal(), 60.0)


def test_transfer_ids_increase_across_restarts() -> None:
    """A delayed Pull from an earlier incarnation must not be taken for the latest one on its link."""
    _cluster, _server, reader = behind(count=1)
    ids = []
    for _ in range(8):
        ids += [reader.engine.ctx.next_transfer() for _ in range(3)]
        reader.kill()
        reader.start()
    assert ids == sorted(set(ids))


def test_abort_of_one_transfer_does_not_end_another_with_the_same_id() -> None:
    """Two nodes that start in the same millisecond and pull from each other use the same transfer ids."""
    cluster, (a, b) = mesh(2, part_bytes=1024)
    assert a.store.identity.start == b.store.identity.start
    cluster.cut("n0", "n1")
    for number in range(100):
        for node in (a, b):
            node.add(node.name, str(number).ljust(1000))
    cluster.run(1.0)
    top = max(a.engine.ctx.last_transfer_id, b.engine.ctx.last_transfer_id)
    a.engine.ctx.last_transfer_id = b.engine.ctx.last_transfer_id = top  # as many pushes and pulls on both sides
    cluster.rate = 100_000.0
    cluster.heal()
    cluster.until(lambda: bool(a.engine.transfers.served and b.engine.transfers.served))
    (served,) = b.engine.transfers.served.values()
    b.engine.transfers._refuse(served, "busy")
    cluster.settle(b)
    cluster.until(cluster.equal, 60.0)
    assert not a.engine.ctx.counters["transfer_timeouts"] + b.engine.ctx.counters["transfer_timeouts"]


@pytest.mark.long
def test_snapshot_completes_under_continuous_writes() -> None:
    cluster, server, reader = behind(count=2000, transfer_bytes_max=20_000)
    cluster.rate = 100_000.0
    end, number = cluster.now + 120.0, 0

    def write() -> None:  # 13 kB/s of new rows, over a link of 100 kB/s
        nonlocal number
        for _ in range(10):
            number += 1
            server.add("w", f"{number}".ljust(100))
        if cluster.now < end:
            cluster.at(0.1, write)

    cluster.heal()
    write()
    cluster.until(lambda: len(reader.rows()) > 2000, 110.0)


def follow_up(cluster: Cluster, server: Node, reader: Node, count: int) -> None:
    """Let a snapshot begin, then write `count` rows so that it needs a catch-up round."""
    cluster.rate = 100_000.0
    cluster.heal()
    cluster.until(lambda: reader.store.staging.progress(BUCKET) is not None, 20.0)
    for number in range(count):
        server.add("w", f"{number}".ljust(100))


@pytest.mark.long
def test_catch_up_after_a_snapshot_is_chunked() -> None:
    """A thousand rows in one message would exceed the link's timeout on every attempt."""
    cluster, server, reader = behind(count=200, transfer_bytes_max=20_000, connect_timeout=0.5)
    follow_up(cluster, server, reader, 2000)
    cluster.until(cluster.equal, 60.0)
    assert max(part.rows.size() for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part)) < 2048


@pytest.mark.parametrize("resumed", [False, True])
def test_snapshot_starts_again_if_its_staged_chunks_are_dropped(resumed: bool) -> None:
    """Installing a large delta of an edge node drops them."""
    cluster, server, reader = behind(count=400, transfer_bytes_max=4096)
    heal(cluster)
    cluster.until(lambda: reader.store.staging.progress(BUCKET) is not None)
    transfers = reader.engine.transfers
    if resumed:
        transfers.abort_pull(transfers.asked[BUCKET], "busy")
        reader.engine.ctx.peers["n0"].hold.clear()
        assert transfers.pull(BUCKET, reader.engine.ctx.peers["n0"]) and transfers.asked[BUCKET].pull.scan_from
    assert reader.store.staging.progress(BUCKET)[1]
    reader.store.staging.drop(BUCKET)
    cluster.settle(reader)
    cluster.until(lambda: reader.store.buckets.clock(BUCKET) == server.store.buckets.clock(BUCKET))
    assert reader.live() == server.live()


@pytest.mark.long
def test_staged_snapshot_survives_an_aborted_pull() -> None:
    """Under continuous writes, the sponsor's last reported version vector is older than what the joiner has staged."""
    cluster, (server, _) = mesh(2, part_bytes=1024, transfer_bytes_max=20_000)
    for number in range(2000):
        server.add("k", f"{number}".ljust(100))
    cluster.until(cluster.equal)
    joiner = cluster.node("j")
    joiner.start(join=(server.address,))

    def write() -> None:
        for number in range(4):
            server.add("w", f"{cluster.now} {number}".ljust(100))
        if joiner.engine.state == "joining":
            cluster.at(0.01, write)

    write()
    follow_up(cluster, server, joiner, 0)
    for _ in range(4):
        t0, _ = joiner.store.staging.progress(BUCKET) or ({}, b"")
        cluster.until(lambda t0=t0: (joiner.store.staging.progress(BUCKET) or ({}, b""))[0] != t0, 60.0)  # type: ignore[misc]
        if BUCKET in joiner.engine.transfers.asked:
            joiner.engine.transfers.abort_pull(joiner.engine.transfers.asked[BUCKET], "busy")  # as for a checkpoint
            cluster.settle(joiner)
    cluster.until(lambda: joiner.engine.state == "member", 60.0)
    parts = [part for _, two, part in cluster.sent if isinstance(part, m.Part) and two == "j" and part.scan]
    assert [part.number for part in parts if not part.number and not part.base] == [0]  # the snapshot never restarted


@pytest.mark.long
def test_vector_reported_during_a_transfer_is_remembered() -> None:
    """The transfer's version vector dates from its start. An event that the sender got since must not count as lost."""
    cluster, server, reader = behind(count=3000)
    cluster.rate = 100_000.0
    cluster.heal()
    cluster.until(lambda: bool(reader.engine.transfers.asked), 20.0)
    server.add("k", "by an actor that is no more")
    event = dict(server.store.buckets.clock(BUCKET))
    server.store.identity.new_actor()
    cluster.run(1.5)
    assert BUCKET in reader.engine.transfers.asked
    for _ in range(500):
        assert not reader.engine.token_lost(BUCKET, event), cluster.now
        cluster.run(0.01)
    assert cluster.equal()
