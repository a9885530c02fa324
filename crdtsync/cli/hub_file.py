"""Reads the hub file that a command was given."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from crdtsync.errors import ConfigError

if TYPE_CHECKING:
    from crdtsync.hub import HubConfig


def load_hub_file(path: Path) -> HubConfig:
    """Raises ConfigError with the first of the file's errors, since a command's error is one line."""
    from crdtsync import hub

    try:
        return hub.load(path)
    except ConfigError as error:
        first, *others = error.message.split("\n")
        hint = f"`crdtsync hub check {shlex.quote(str(path))}` lists {len(others)} more." if others else error.hint
        raise ConfigError(first, hint=hint, changed="") from None
