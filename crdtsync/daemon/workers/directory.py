"""DIR/workers: one store for each child, and a file that says whose they are and how many there should be."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec

from crdtsync.errors import ConfigError
from crdtsync.membership.workers import FOLDER
from crdtsync.storage.directory import MARKER
from crdtsync.storage.util.atomic_file import write_atomically

STATE_FILE = "workers.json"
REMOVED = ".removed"  # a store has this name while it is being deleted


class State(msgspec.Struct, frozen=True):
    """The content of STATE_FILE."""

    node: str
    cluster: str  # in hex
    setting: int  # `workers` at the last start
    count: int  # differs from that after `crdtsync workers N`


class WorkersDirectory:
    """The folder within the directory of one node. It exists only once the node has had a child."""

    def __init__(self, node_directory: Path) -> None:
        self.path = node_directory / FOLDER

    def exists(self) -> bool:
        return (self.path / STATE_FILE).exists()

    def of(self, number: int) -> Path:
        """Return the directory of a child's store."""
        return self.path / str(number)

    def has_store(self, number: int) -> bool:
        return (self.of(number) / MARKER).exists()

    def numbers(self) -> list[int]:
        """Return the numbers of the children that have a store."""
        names = [entry.name for entry in self.path.iterdir()] if self.path.is_dir() else []
        numbers = (int(name) for name in names if name.isascii() and name.isdigit())
        return sorted(number for number in numbers if number > 1 and self.has_store(number))

    def stores(self) -> list[Path]:
        """Return the directories of the children's stores."""
        return [self.of(number) for number in self.numbers()]

    def read(self) -> State | None:
        """Raises ConfigError if the file is damaged."""
        try:
            return msgspec.json.decode((self.path / STATE_FILE).read_bytes(), type=State)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except msgspec.DecodeError as error:
            text = f"{self.path / STATE_FILE} cannot be read: {error}."
            raise ConfigError(text, hint="Delete that file. The setting `workers` then applies again.") from None

    def write(self, state: State) -> None:
        self.path.mkdir(mode=0o700, exist_ok=True)
        write_atomically(self.path / STATE_FILE, True, lambda file: file.write(msgspec.json.encode(state)))

    def remove(self, number: int) -> None:
        """Delete a child's store. It is renamed first, so that a crash does not leave half a store to start on."""
        shutil.rmtree(self.path / REMOVED, ignore_errors=True)
        if self.of(number).exists():
            self.of(number).rename(self.path / REMOVED)
            shutil.rmtree(self.path / REMOVED, ignore_errors=True)
