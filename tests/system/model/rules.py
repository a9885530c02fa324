"""Switches for the protocol's rules. All are on by default; tests disable one at a time to show that it is needed."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from .members import join_records


@dataclass
class Rules:
    own_dot_of_removal: bool = True  # a removal is an event with its own dot
    start_check: bool = True  # a delta is applied only if the receiver covers its base
    actor_per_start: bool = True  # each incarnation writes under a new actor
    whole_claim: bool = True  # a delta's rows and version vector are applied atomically
    stability: bool = True  # only causally stable tombstones are collected
    joiner_counted: bool = True  # garbage collection waits for joiners
    stamp_after_replaced: bool = True  # a register write gets a later timestamp than the value it replaces
    whole_batches: bool = True  # batches are atomic
    announced_by_epoch: bool = True  # a reported version vector is valid only within its author's epoch
    restamp: bool = True  # a joiner rewrites its registers that are not above the stamp floor
    bound_by_votes: bool = True  # a member supports one proposal at a time
    same_list: bool = True  # proposer and voter must have the same configuration
    listens_before_it_judges: bool = True  # silence counts only while the observer runs and reaches a majority
    join_records: Any = field(default=join_records)  # how member lists are merged


def last_heard(ours, theirs):
    """Merge member lists incorrectly, for tests: ignore versions and keep the last record received."""
    return {**ours, **theirs}
