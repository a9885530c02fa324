"""Chooses the data directory that `hub init` advises.  Two hub files must not share one."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from crdtsync.cli.commands.hub.finding import has_run_in
from crdtsync.errors import ConfigError

SERVE_PORT, HTTP_PORT = 7410, 7420


class Advice(NamedTuple):
    directory: str
    neighbours: int = 0  # the other hubs, one of which has the usual directory and ports
    is_office: bool = False  # its node has TLS, so commands reach it through its directory

    @property
    def has_node(self) -> bool:
        return _has_node(self.directory)

    @property
    def start_options(self) -> str:
        serve = f"--serve 127.0.0.1:{SERVE_PORT + self.neighbours} " if self.neighbours else ""
        return f"{serve}--http 127.0.0.1:{HTTP_PORT + self.neighbours}"

    @property
    def node_option(self) -> str:
        """For the commands that would otherwise reach the other hub."""
        return f" --node {shlex.quote(self.directory)}" if self.neighbours or self.is_office else ""


def advice_for(file: Path, passwords: Mapping[str, str], node: Path | None, *, has_existed: bool) -> Advice:
    """`node` is the directory that the user has named.  A file that `has_existed` before this command may have run."""
    is_foreign = any(Path("data").glob("*")) and not _has_node("data")  # a start would refuse it
    usual, own = "crdtsync-data" if is_foreign else "data", f"{file.stem.lstrip('-')}-data"
    others = set(_other_hub_files(file))
    if node is not None:
        return Advice(str(node), 0 if node.resolve() == Path(usual).resolve() else len(others))
    if _has_node(own):
        return Advice(own, len(others))
    if not others or (has_existed and _belongs_to(usual, file, passwords)):
        return Advice(usual)
    return Advice(own, len(others))


def _has_node(directory: str) -> bool:
    from crdtsync.storage.directory import MARKER

    return Path(directory, MARKER).exists()


def _other_hub_files(file: Path) -> Iterator[Path]:
    for path in (*file.parent.glob("*.toml"), *Path.cwd().glob("*.toml")):
        with suppress(OSError):
            if path.is_file() and not path.samefile(file) and re.search(rb"(?m)^\s*\[systems\b", path.read_bytes()):
                yield path.resolve()


def _belongs_to(directory: str, file: Path, passwords: Mapping[str, str]) -> bool:
    """Where no state can tell, the usual directory goes with the usual name."""
    from crdtsync.hub import load

    if _has_node(directory):
        with suppress(ConfigError):
            return has_run_in(load(file, {**os.environ, **passwords}), directory)
    return file.name == "hub.toml"
