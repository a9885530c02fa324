"""Switches for the rules of placement. Tests disable one at a time to show that it is needed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass
class Rules:
    loaders_counted: bool = True  # garbage collection waits for a member that is still loading
    source_lists_loader: bool = True  # a loader pulls only from a member that has its record on disk
    everyone_answers: bool = True  # a bucket starts empty only when every member has answered
    answers_expire: bool = True  # an answer is valid while its author's record is unchanged
    handover: bool = True  # a copy is given up only when another holder has it on disk
    confirmer_stays: bool = True  # that holder is neither dropping the bucket nor leaving
    fence_drops: bool = True  # vectors announced before a drop never count
    actor_per_drop: bool = True  # a node takes a new actor when it deletes a copy
    keep_sole_copy: bool = True  # a full resync keeps the buckets that no other member holds
