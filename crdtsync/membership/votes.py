"""Eviction by majority vote, as functions of a member list.

A proposal is open while its proposer's record holds it. A vote is a copy of the proposal in another member's record.
Only the proposer performs the eviction, once more than half of the counted nodes have voted. The victim does not vote,
and workers neither vote nor count.

RULE: a member is bound by at most one proposal, its own included, until it learns the outcome.
RULE: a vote is valid for one configuration (set of counted nodes), which proposer and voter must share.

So at most one proposal passes per configuration, and the voters on the next one know its outcome. Evictions are
serialized, and the proposer of the last one remains a member. Merely reaching a majority would not be enough: A could
evict B, B evict C and C evict A concurrently, leaving no member to resync from.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from hashlib import blake2b

from crdtsync.membership.records import JOINING, MEMBER, Ballot, MemberRecord, Members, counted
from crdtsync.membership.workers import is_worker, without_workers


def is_majority(members: Members, names: Iterable[str]) -> bool:
    """Return whether these distinct nodes are more than half of the electorate."""
    return 2 * len(without_workers(names)) > len(electorate(members))


def electorate(members: Members) -> list[str]:
    """Return the counted nodes that have a vote."""
    return without_workers(counted(members))


def config_of(members: Members) -> int:
    """Return a digest of the configuration: the counted nodes and their epochs."""
    names = "\0".join(f"{name}\0{members[name].epoch}" for name in counted(members))
    return int.from_bytes(blake2b(names.encode(), digest_size=8).digest(), "big")


def propose(members: Members, proposer: MemberRecord, victim: str, absent: int = 0) -> MemberRecord:
    """Return the record of `proposer` with a proposal to evict the counted node `victim`.

    For an automatic eviction, `absent` is the victim's silence in seconds. Each voter checks it independently.
    """
    number = proposer.revision + 1
    ballot = Ballot(
        proposer=proposer.node, epoch=proposer.epoch, start=proposer.start, number=number,
        victim=victim, victim_epoch=members[victim].epoch, config=config_of(members), absent=absent,
    )  # fmt: skip
    return with_ballot(proposer, ballot)


def with_ballot(record: MemberRecord, ballot: Ballot | None) -> MemberRecord:
    """Return the next revision of `record`, with its ballot replaced or cleared."""
    return MemberRecord(
        record.node, record.epoch, record.state, record.address, record.start, record.revision + 1, ballot,
        holding=record.holding,
    )  # fmt: skip


def proposal(members: Members, node: str) -> Ballot | None:
    """Return the open proposal of `node`, if any."""
    record = members.get(node)
    if record is None or record.state != MEMBER or record.ballot is None or record.ballot.proposer != node:
        return None
    ballot = record.ballot
    return ballot if _made(record) == _opened(ballot) and _undecided(members, ballot) else None


def binding(members: Members, node: str) -> Ballot | None:
    """Return the proposal that binds `node`, if any. One whose proposer was removed or has rejoined does not bind."""
    ballot = members[node].ballot if node in members else None
    if ballot is None or not _undecided(members, ballot):
        return None
    proposer = members.get(ballot.proposer)
    in_still = proposer is not None and (proposer.state, proposer.epoch) == (MEMBER, ballot.epoch)
    return ballot if in_still else None


def electable(members: Members, node: str, agrees: Callable[[Ballot], bool] = lambda ballot: True) -> Ballot | None:
    """Return a proposal that `node` may vote for now and that `agrees` accepts, if any."""
    if is_worker(node):
        return None
    bound, config = binding(members, node), None
    for name in sorted(name for name, record in members.items() if record.ballot is not None):
        ballot = proposal(members, name) if name != node else None
        if ballot is None or node == ballot.victim or members[node].ballot == ballot:
            continue
        if bound is not None and not _repeats(ballot, bound):
            continue
        config = config_of(members) if config is None else config
        if ballot.config == config and agrees(ballot):
            return ballot
    return None


def absences(members: Members, node: str) -> list[Ballot]:
    """Return the open proposals for automatic eviction made by nodes other than `node`."""
    asking = sorted(name for name, record in members.items() if record.ballot is not None)
    found = [proposal(members, name) for name in asking if name != node]
    return [ballot for ballot in found if ballot is not None and ballot.absent]


def _repeats(ballot: Ballot, bound: Ballot) -> bool:
    """Return whether `ballot` is a later proposal by the same proposer for the same victim, superseding `bound`."""
    same = (ballot.proposer, ballot.victim, ballot.victim_epoch) == (bound.proposer, bound.victim, bound.victim_epoch)
    return same and _opened(ballot) > _opened(bound)


def voters(members: Members, ballot: Ballot) -> list[str]:
    """Return the members that have voted for a proposal, including its proposer."""
    return [name for name, r in sorted(members.items()) if r.state == MEMBER and r.ballot == ballot]


def carried(members: Members, ballot: Ballot) -> bool:
    """Return whether a majority of the counted nodes has voted for `ballot` in the current configuration."""
    return ballot.config == config_of(members) and is_majority(members, voters(members, ballot))


def hopeless(members: Members, ballot: Ballot) -> bool:
    """Return whether so many members are bound by other proposals that `ballot` cannot pass."""
    free = [
        name for name, record in members.items()
        if record.state == MEMBER and name != ballot.victim and binding(members, name) in (None, ballot)
    ]  # fmt: skip
    return not is_majority(members, free)


def given_up(own: MemberRecord, ballot: Ballot) -> bool:
    """Return whether the proposer's record `own` is newer than the proposal, which is therefore closed.

    RULE: `own` must come from the proposer's complete member list. If the proposal passed, that list has the eviction.
    """
    return _made(own) > _opened(ballot)


def _undecided(members: Members, ballot: Ballot) -> bool:
    victim = members.get(ballot.victim)
    return victim is not None and victim.epoch == ballot.victim_epoch and victim.state in (JOINING, MEMBER)


def _opened(ballot: Ballot) -> tuple[int, int, int]:
    return (ballot.epoch, ballot.start, ballot.number)


def _made(record: MemberRecord) -> tuple[int, int, int]:
    return (record.epoch, record.start, record.revision)
