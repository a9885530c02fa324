"""The package version, in a module of its own so that any layer can import it."""

import re

__version__ = "0.7.0"
OLDEST_PEER = "0.7.0"  # the earliest release that this one replicates with, or calls as a client


def is_before(release: str, other: str) -> bool:
    """Return whether a release, such as "0.6.0", is earlier than another."""
    return _numbers(release) < _numbers(other)


def _numbers(release: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", release)[:3]]
