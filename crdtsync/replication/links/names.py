"""The DNS names among the dialed addresses: what each resolved to, and when to look them up again."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.replication.context import NEVER, Context

RESOLVE_INTERVAL = 0.5  # seconds between lookups of a name while a node is sought through it


class Names:
    """Knows only the names that the transport has reported, which it does whenever it dials one."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self.addresses: dict[str, tuple[str, ...]] = {}  # name -> its sorted addresses, oldest entry first
        self.watched: list[str] = []
        self.resolve_at = NEVER

    def update(self, name: str, addresses: Sequence[str]) -> tuple[str, ...] | None:
        """Record a lookup. Return the name's previous addresses if they differ. A failed lookup changes nothing."""
        before = self.addresses.pop(name, None)
        after = self.addresses[name] = tuple(sorted(addresses)) or before or ()
        if len(self.addresses) > self.ctx.settings.records_max:
            del self.addresses[next(iter(self.addresses))]
        return None if before == after else before or ()

    def expand(self, addresses: Iterable[str]) -> list[str]:
        """Replace each name that has several addresses with all of them."""
        found = ((address, self.addresses.get(address, ())) for address in addresses)
        return [each for address, several in found for each in (several if len(several) > 1 else (address,))]

    def watch(self, addresses: Iterable[str]) -> None:
        """Keep looking up the names among these addresses, and no others."""
        self.watched = sorted({address for address in addresses if address in self.addresses})
        self.resolve_at = min(self.resolve_at, self.ctx.now + RESOLVE_INTERVAL) if self.watched else NEVER

    def tick(self) -> None:
        if self.ctx.now >= self.resolve_at:
            self.resolve_at = self.ctx.now + RESOLVE_INTERVAL
            for name in self.watched:
                self.ctx.resolve(name)
