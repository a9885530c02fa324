"""What a database has refused during one look of the keeper."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from crdtsync.hub.kit.catalogue import SchemaRefused


class Refusals:
    def __init__(self) -> None:
        self.has_any = False  # so a later look has to try again
        self.warnings: list[str] = []

    @contextmanager
    def attempt(self, failure: str, advice: str) -> Iterator[None]:
        """A refusal ends the block.  Unless it will pass by itself, it becomes a warning with the database's reason."""
        try:
            yield
        except SchemaRefused as error:
            self.has_any = True
            if not error.is_passing:
                self.warnings.append(f"{failure}: {error}. {advice}")
