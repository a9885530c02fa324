"""Runs a fuzz target on mutated inputs, and maintains the corpus."""

from __future__ import annotations

import base64
import hashlib
import random
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from .mutate import mutate
from .seeds import each
from .targets import TARGETS

CORPUS = Path(__file__).with_name("corpus")


class Failure(NamedTuple):
    """An input on which a target raised an unexpected error."""

    data: bytes
    error: BaseException


def load_corpus(target: str) -> list[bytes]:
    """Return a target's corpus: inputs that once failed, and inputs that add coverage."""
    failed = [path.read_bytes() for path in sorted(CORPUS.glob(f"{target}-*"))]
    coverage = CORPUS / f"{target}.txt"
    return failed + ([base64.b64decode(line) for line in coverage.read_text().split()] if coverage.exists() else [])


def save_corpus(target: str, inputs: Iterable[bytes]) -> None:
    """Replace a target's coverage corpus with `inputs`."""
    lines = sorted(base64.b64encode(data).decode() for data in inputs if data)
    (CORPUS / f"{target}.txt").write_text("\n".join(lines) + "\n")


def campaign(name: str, count: int, seed: int) -> Failure | None:
    """Run a target on its seeds, its corpus and its share of `count` mutated inputs. Return the first failure."""
    target, rng = TARGETS[name], random.Random(f"{name}:{seed}")
    pool = list(each(target.seeds())) + load_corpus(name)
    for data in pool:
        if failure := attempt(name, data):
            return failure
    for _ in range(max(1, int(count * target.share))):
        if failure := attempt(name, mutate(rng.choice(pool), rng, pool)):
            return failure
    return None


def attempt(name: str, data: bytes) -> Failure | None:
    """Run a target on one input, and return the failure, if any."""
    try:
        TARGETS[name].run(data)
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt | SystemExit):
            raise
        return Failure(data, error)
    return None


def save_failure(name: str, data: bytes) -> Path:
    """Save a failing input in the corpus and return its path."""
    path = CORPUS / f"{name}-{hashlib.sha256(data).hexdigest()[:12]}"
    path.write_bytes(data)
    return path
