"""The backup of a node with workers: the node's file, and beside it one for each worker, FILE.worker-NUMBER.

RULE: the workers are backed up after their node. The node has the positions in the systems' streams, so the partitions
of a restored hub have at least what those positions say.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path as FilePath

from crdtsync.backup.chain import Chain, Path
from crdtsync.backup.content import Header
from crdtsync.errors import BackupMismatch
from crdtsync.membership.records import MEMBER
from crdtsync.membership.workers import worker_number, workers_of


def file_of_worker(file: Path, number: int) -> FilePath:
    """Return the name of a worker's file, given that of its node's."""
    return FilePath(f"{os.fspath(file)}.worker-{number}")


def without_workers_files(paths: Sequence[Path]) -> list[Path]:
    """Leave out the workers' files whose node's file is given too, as happens with a shell pattern."""
    given = {os.fspath(path) for path in paths}
    matches = ((path, re.fullmatch(r"(.+)\.worker-[0-9]+", os.fspath(path))) for path in paths)
    return [path for path, match in matches if match is None or match[1] not in given]


def workers_in(header: Header) -> list[str]:
    """Return the names of the workers that a node had when it made a backup."""
    return workers_of(header.node, (name for name, state, _ in header.members if state == MEMBER))


def chains_of_workers(chain: Chain) -> list[Chain]:
    """Return the workers' chains that go with a node's. Raises BackupMismatch, and the errors of `Chain`."""
    chains, ours = [], chain.last.header
    for name in workers_in(ours):
        files = [file_of_worker(backup.path, worker_number(name)) for backup in chain.backups]
        for file in files:
            if not file.exists():
                text = f"{file} is missing. It has the partitions that the worker {name} held."
                raise BackupMismatch(text, hint="Keep the files of a backup together, and rename them alike.")
        chains.append(Chain(files, chain.keys))
        theirs = chains[-1].last.header
        if (theirs.node, theirs.cluster) != (name, ours.cluster) or theirs.created < ours.created:
            raise BackupMismatch(f"{chains[-1].last.path} was not made together with {chain.last.path}.")
    return chains
