"""Says how to add an extra to this installation.

crdtsync is not on PyPI, so the command names the extra's own packages.  It needs no source and no compiler.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

OF_AN_EXTRA = re.compile(r"""(?P<requirement>[^;]+?)\s*;\s*extra == ["'](?P<extra>[\w-]+)["']""")
OTHER_EXTRAS = re.compile(r"crdtsync\[(.*)\]")


def install_advice(extra: str) -> str:
    """Return a sentence that ends with the command."""
    packages = list(dict.fromkeys(_packages_of(extra, _requirements())))
    checkout = f"{Path(__file__).parents[2]}[{extra}]"  # for a source tree that is used without its metadata
    return f"Install crdtsync[{extra}] with: {shlex.join([*_installer(), *(packages or [checkout])])}"


def _installer() -> list[str]:
    if find_spec("pip") is None:  # as in the environments that uv makes
        return ["uv", "pip", "install", "--python", sys.executable]
    return [sys.executable, "-m", "pip", "install"]


def _requirements() -> list[str]:
    from importlib import metadata  # which is slow to import

    try:
        return metadata.requires("crdtsync") or []
    except metadata.PackageNotFoundError:
        return []


def _packages_of(extra: str, requirements: list[str]) -> Iterator[str]:
    for found in map(OF_AN_EXTRA.fullmatch, requirements):
        if found is None or found["extra"] != extra:
            continue
        if others := OTHER_EXTRAS.fullmatch(found["requirement"]):
            for other in others[1].split(","):
                yield from _packages_of(other.strip(), requirements)
        else:
            yield found["requirement"]
