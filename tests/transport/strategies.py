"""Hypothesis strategies for every message, valid within the default limits."""

from __future__ import annotations

from hypothesis import strategies as st

from crdtsync.membership.records import RANK, Ballot, Holding, MemberRecord
from crdtsync.replication import messages as m
from crdtsync.rows.packed import NO_ROWS, PackedRows

U64 = st.integers(0, 2**64 - 1)
NUMBER = st.integers(0, 2**63 - 1)
ACTOR = st.integers(1, 2**64 - 1)


def text(limit: int, least: int = 0) -> st.SearchStrategy[str]:
    """Return a strategy for text without surrogates or NUL, from `least` characters to `limit` UTF-8 bytes."""
    characters = st.characters(exclude_categories=("Cs",), exclude_characters="\0")
    return st.text(characters, min_size=least, max_size=min(limit // 4, 40)) | st.just("x" * limit)


NAME = text(255, 1)
BUCKET = text(64, 1)
CODE = st.sampled_from(["busy", "gone", "stale_base", "x" * 64])
CLOCK = st.dictionaries(ACTOR, st.integers(1, 2**63 - 1), max_size=8)
FEATURES = st.sets(st.sampled_from(["ledger", "value.date", "x" * 64])).map(lambda names: tuple(sorted(names)))
BALLOT = st.builds(
    Ballot,
    proposer=NAME,
    epoch=NUMBER,
    start=NUMBER,
    number=NUMBER,
    victim=NAME,
    victim_epoch=NUMBER,
    config=U64,
    absent=NUMBER,
)
NAMES = st.lists(BUCKET, max_size=3).map(tuple)
HOLDING = st.none() | st.builds(Holding, wanted=NAMES, ready=NAMES, serial=NUMBER, drops=NUMBER, lost=NAMES)
MEMBER = st.builds(
    MemberRecord, node=NAME, epoch=NUMBER, state=st.sampled_from(sorted(RANK)), address=text(255), start=NUMBER,
    revision=NUMBER, ballot=st.none() | BALLOT, features=FEATURES, holding=HOLDING,
)  # fmt: skip
MEMBERS = st.lists(MEMBER, max_size=4, unique_by=lambda record: record.node).map(tuple)


@st.composite
def packed_rows(draw: st.DrawFn) -> PackedRows:
    keys = draw(st.binary(min_size=2, max_size=60))
    return PackedRows(
        actors=tuple(sorted(draw(st.sets(ACTOR, max_size=5)))),
        count=draw(st.integers(1, len(keys) // 2)),
        keys=keys,
        images=draw(st.binary(max_size=60)),
    )


ROWS = st.just(NO_ROWS) | packed_rows()
BUCKET_CLOCKS = st.builds(
    m.BucketClocks, bucket=BUCKET, clock=CLOCK, synced=CLOCK, whole=st.booleans(), leased=st.none() | CLOCK
)
EDGE_PATTERNS = st.lists(BUCKET, max_size=3).map(tuple)
EDGE_REQUEST = st.builds(
    m.EdgeRequest, session=NUMBER, patterns=EDGE_PATTERNS, lease_ms=NUMBER, interval_ms=NUMBER, release=st.booleans(),
    priorities=st.dictionaries(BUCKET, st.integers(-(2**31), 2**31 - 1), max_size=3),
)  # fmt: skip
EDGE_BUCKET = st.builds(
    m.EdgeBucket, bucket=BUCKET, clock=CLOCK, synced=CLOCK, floor=CLOCK, accepts=st.booleans(), offers=st.booleans(),
    lost=st.booleans(), problem=text(64),
)  # fmt: skip

MESSAGES: dict[type[m.Message], st.SearchStrategy[m.Message]] = {
    m.Hello: st.builds(
        m.Hello, node=NAME, cluster=U64, start=NUMBER, instance=U64, actor=U64, address=text(255),
        state=st.sampled_from(["member", "joining", "starting_over"]), protocol_min=st.integers(0, 5),
        protocol_max=st.integers(5, 2**32 - 1), kinds=st.lists(st.integers(0, 255), max_size=64).map(tuple),
        settings=st.dictionaries(text(64, 1), NUMBER, max_size=8), wall_ms=NUMBER, members=MEMBERS,
        members_digest=U64, features=FEATURES, edge=st.none() | EDGE_REQUEST,
    ),
    m.Refuse: st.builds(m.Refuse, code=CODE, text=text(4096), hint=text(4096)),
    m.Announce: st.builds(
        m.Announce, node=NAME, start=NUMBER, actor=U64, wall_ms=NUMBER, seq=NUMBER, answers=NUMBER,
        members=MEMBERS, members_digest=U64, features_digest=U64, drops=NUMBER,
        founding=st.none() | st.builds(
            m.FoundingState, expect=NUMBER, proposal=U64, candidate=text(255), vote=U64, withdrawn=U64
        ),
        buckets=st.lists(BUCKET_CLOCKS, max_size=4, unique_by=lambda entry: entry.bucket).map(tuple),
    ),
    m.JoinRequest: st.builds(m.JoinRequest, node=NAME, address=text(255), holding=HOLDING),
    m.JoinAccept: st.builds(
        m.JoinAccept, cluster=U64, members=MEMBERS, buckets=st.lists(BUCKET, max_size=4, unique=True).map(tuple)
    ),
    m.JoinDone: st.builds(m.JoinDone, node=NAME, epoch=NUMBER),
    m.Pull: st.builds(
        m.Pull, transfer=U64, bucket=BUCKET, clock=CLOCK, scan_from=st.none() | st.binary(max_size=40), scan_clock=CLOCK
    ),
    m.Part: st.builds(
        m.Part, transfer=U64, bucket=BUCKET, push=st.booleans(), node=NAME, start=NUMBER, number=NUMBER, base=CLOCK,
        rows=ROWS, last=st.booleans(), target=CLOCK, floor=CLOCK, stamp_floor=U64, synced=CLOCK, members=MEMBERS,
        scan=st.booleans(), scan_clock=CLOCK, scan_next=st.binary(max_size=40), members_digest=U64,
        writers=st.dictionaries(ACTOR, NAME, max_size=4),
    ),
    m.Credit: st.builds(m.Credit, transfer=U64, push=st.booleans(), number=NUMBER, window=NUMBER),
    m.Abort: st.builds(m.Abort, transfer=U64, push=st.booleans(), code=CODE, text=text(4096)),
    m.RepairRequest: st.builds(m.RepairRequest, bucket=BUCKET, clock=CLOCK, keys=ROWS),
    m.RepairReply: st.builds(m.RepairReply, bucket=BUCKET, clock=CLOCK, keys=ROWS, rows=ROWS),
    m.MembersUpdate: st.builds(m.MembersUpdate, members=MEMBERS),
    m.Bye: st.builds(m.Bye, reason=text(4096), epoch=NUMBER, start=NUMBER, members=MEMBERS),
    m.HoldingQuery: st.builds(
        m.HoldingQuery, round=U64, members=MEMBERS, owed=st.lists(BUCKET_CLOCKS, max_size=3).map(tuple),
        leaving=st.booleans(),
    ),
    m.HoldingAnswer: st.builds(m.HoldingAnswer, round=U64, members=MEMBERS, buckets=NAMES, confirmed=NAMES),
    m.EdgeReport: st.builds(
        m.EdgeReport, session=NUMBER, seq=NUMBER, answers=NUMBER, asks=st.booleans(), more=st.booleans(), actor=U64,
        rescue_files=st.integers(0, 2**32 - 1),
        buckets=st.lists(EDGE_BUCKET, max_size=3).map(tuple), members=MEMBERS, wall_ms=NUMBER,
        grant=st.none() | st.builds(m.EdgeGrant, cluster=U64, lease_ms=NUMBER, read=EDGE_PATTERNS, write=EDGE_PATTERNS),
    ),
    m.EdgeFetch: st.builds(
        m.EdgeFetch, session=NUMBER, transfer=NUMBER, bucket=BUCKET, since=CLOCK, upto=CLOCK,
        after=st.binary(max_size=16), bytes_max=NUMBER,
    ),
}  # fmt: skip
ANY_MESSAGE = st.one_of(*MESSAGES.values())
