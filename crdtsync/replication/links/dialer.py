"""Whom to dial and when: seeds and members without a ready link, with jittered exponential backoff.

Members find each other transitively: every member record carries an address, and one seed leads to all of them.  In
clusters above four times `full_mesh_max` a node keeps a few links of its own making, to its neighbours in name order
and to others by chance, and tries all in turn as long as it has too few.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from heapq import nsmallest
from itertools import takewhile

from crdtsync.membership.records import EVICTED, JOINING, LEFT, MEMBER, MemberRecord
from crdtsync.replication import peers as states
from crdtsync.replication.context import ALL_LINKED, LINKS, NEVER, Core
from crdtsync.replication.peers import Link

FIRST_DELAY = 0.05  # s: the backoff begins here and doubles up to reconnect_max
YIELD_DELAY = 0.1  # s that the greater name waits, so that two nodes seldom dial each other at once
DEPARTED_DELAY = 60.0  # s, at most, between dials to who has left: whoever is there may know no way to us
TRIES_MAX = 30  # that are counted: by then the backoff stands at its bound, whatever that is
BRIEF_FEW = 3  # links in a row that did not last, after which the next one is still made at once: connections break
SOUGHT = 2.0  # times connect_timeout for which a member is sought that was asked for
FORGET_DIAL = 2.0  # times connect_timeout after which a dial without an answer is taken for failed
ALONE = 60.0  # s that an address is left alone which leads to who is linked; twice as long each time, up to
ALONE_MAX = 3600.0  # s: each dial there ends a good link


class Target:
    """One address and how dialling it has gone."""

    def __init__(self, address: str, node: str, next_at: float, tries: int = 0) -> None:
        self.address, self.node, self.next_at = address, node, next_at
        self.tries = tries
        self.vain = False  # no link came of it last time
        self.left = False  # whoever answered there last said that it has left
        self.dialling_since: float | None = None

    def trying(self) -> bool:
        """Whether it is not known yet how this time will end."""
        return not self.vain or self.dialling_since is not None


class Dialer:
    """Keeps a link, or an attempt at one, to everybody who should have one."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.seeds: dict[str, str] = dict.fromkeys(core.settings.join, "")  # address -> node met there
        self.hints: dict[str, str] = {}  # address -> node, by the lists of members while this node gets in
        mine = core.me()
        self.was = mine.address if mine is not None else ""  # where this node was before: another may be there now
        # Address -> who answered there, this node itself perhaps; for how many s it is left alone, and until when.
        self.led: dict[str, tuple[str, float, float]] = {}
        self.look_at = NEVER  # when the first of them need not be left alone any longer
        self.targets: dict[str, Target] = {}
        self.brief: dict[str, int] = {}  # node -> links to it in a row that were gone at once
        self.dialled: dict[str, float] = {}  # address -> when it last was, the latest last
        self.sought: dict[str, float] = {}  # node -> until when it is dialled, links enough or not
        self.many = False  # whether there are more others than everybody dials
        self._stale = True

    def changed(self) -> None:
        """Members, addresses or links have changed."""
        self._stale = True

    def hint(self, members: Iterable[MemberRecord]) -> None:
        """Others that a joiner may try besides its own seeds."""
        for record in members:
            useful = record.state == MEMBER and record.address and record.node != self.core.store.node
            if useful and len(self.hints) < self.core.settings.members_max:
                self.hints[record.address] = record.node
        self._stale = True

    def add_seeds(self, addresses: Sequence[str]) -> list[str]:
        """Addresses to be dialled as those of `join`; gives those that were not known."""
        fresh = [address for address in addresses if address not in self.seeds]
        self.seeds.update(dict.fromkeys(fresh, ""))
        for address in addresses:  # they are asked for now, however long they had been left alone
            self.led.pop(address, None)
            if address in self.targets:
                self.targets[address].next_at = self.core.now
        self._stale = True
        return fresh

    def moved(self, record: MemberRecord) -> None:
        """A member has started: it may be where another answered before."""
        self.led.pop(record.address, None)

    def seek(self, node: str) -> bool:
        """Dial a member for a while, links enough or not; whether nobody answers where it should be."""
        core, record = self.core, self.core.record(node)
        before = self.sought.get(node, 0.0)
        self.sought[node] = core.now + SOUGHT * core.settings.connect_timeout
        if before <= core.now:
            if record is not None:
                self.led.pop(record.address, None)  # it may be there again
            self._refresh()
        target = self.targets.get(record.address) if record is not None else None
        return target is None or target.vain

    def drop_seeds(self, addresses: Iterable[str]) -> None:
        """The end of `add_seeds`, and of what was heard by them."""
        self.hints.clear()
        for address in addresses:
            self.seeds.pop(address, None)
        self._stale = True

    # -- what became of a dial
    def answered(self, address: str) -> None:
        """A link that we dialled is up."""
        target = self.targets.get(address)
        if target is not None:
            target.dialling_since = None
            target.next_at = self.core.now + self.core.settings.connect_timeout  # by then it has met somebody or failed

    def met(self, link: Link, node: str) -> None:
        """A link is ready, or has led to this node itself."""
        if node == self.core.store.node and link.address in self.seeds:
            self.seeds[link.address] = node  # which ends `join`: see `Engine.met`
        if link.outgoing and not self._of_no_use(node):
            before, alone, _ = self.led.get(link.address, ("", 0.0, 0.0))
            # A name for all nodes leads to another one each time: that is no news.
            alone = min(2 * alone, ALONE_MAX) if before and (before == node or link.address in self.seeds) else ALONE
            self.led[link.address] = node, alone, self.core.now + alone
            if link.address in self.seeds:
                self.seeds[link.address] = node
            target = self.targets.get(link.address)
            if target is not None:
                target.tries, target.left, target.next_at = 0, False, self.core.now + FIRST_DELAY
        self._stale = True

    def _of_no_use(self, node: str) -> bool:
        """Whether an address that led there is tried again soon: a name for all nodes may lead elsewhere then.

        To itself, that is, while it has no link; while this node gets in, to whomever, unless it has met a member.
        """
        if self.core.whole():
            return node == self.core.store.node and not self.core.ready_peers()
        return not self._has_way_in()

    def _has_way_in(self) -> bool:
        """Whether there is a link to a member, which may let this node in."""
        return any(peer.state == states.MEMBER for peer in self.core.ready_peers())

    def ended(self, link: Link, node: str) -> None:
        """A link that was ready is gone.  When several in a row do not last, further ones are made ever more seldom.

        The two may find the same fault with each other each time, whoever of them dials.
        """
        known = {*self.core.store.members(), *self.seeds.values(), *self.hints.values()}  # others may make up names
        self.brief = {name: count for name, count in self.brief.items() if name in known}
        if self.core.now >= link.opened + self.core.settings.reconnect_max:
            self.brief.pop(node, None)
        elif node in known:
            self.brief[node] = min(self.brief.get(node, 0) + 1, TRIES_MAX)
            self.targets.pop(link.address, None)

    def met_left(self, address: str) -> None:
        """Who answered there says that it has left."""
        if address in self.targets:
            self.targets[address].left = True

    def failed(self, address: str) -> None:
        """Nobody answered at an address, or the link did not become ready: wait longer."""
        target = self.targets.get(address)
        if target is not None:
            departed = self._departed(target) and self.core.whole() and self.core.ready_peers()
            target.next_at = self.core.now + self._backoff(target.tries, DEPARTED_DELAY if departed else 0.0)
            target.tries = min(target.tries + 1, TRIES_MAX)
            target.dialling_since, target.vain = None, True
            self._stale = True  # nobody may want it any more: it was kept for as long as it was being dialled

    def _backoff(self, tries: int, least: float = 0.0) -> float:
        """s to wait after so many dials that came to nothing."""
        delay = min(FIRST_DELAY * 2**tries, self.core.settings.reconnect_max)
        return max(delay, least) * self.core.rng.uniform(0.5, 1.0)

    def _departed(self, target: Target) -> bool:
        """Whether whoever was at that address has left, by its own word or by the member list, or was only heard of."""
        if target.address not in self.seeds and not self.core.is_counted(target.node):
            return True
        there = {record.state for record in self.core.store.members().values() if record.address == target.address}
        return target.left or there == {LEFT}

    # -- time
    def due(self) -> float:
        if self._stale:  # worked out here: a round of the engine for that alone would cost more
            self._refresh()
        return min(self.look_at, *map(self._due_at, self.targets.values()), NEVER)

    def tick(self) -> None:
        """Dial whatever is due."""
        if self._stale or self.look_at <= self.core.now:
            self._refresh()
        for target in list(self.targets.values()):
            if self._due_at(target) > self.core.now:
                continue
            if target.dialling_since is not None:
                self.failed(target.address)
            elif not self._pending(target.address):
                target.dialling_since = self.core.now
                self.dialled.pop(target.address, None)
                self.dialled[target.address] = self.core.now
                if len(self.dialled) > self.core.settings.members_max:
                    del self.dialled[next(iter(self.dialled))]
                self.core.connect(target.address)
            else:
                target.next_at = self.core.now + FIRST_DELAY

    def _due_at(self, target: Target) -> float:
        if target.dialling_since is not None:
            return target.dialling_since + FORGET_DIAL * self.core.settings.connect_timeout
        return target.next_at

    def _pending(self, address: str) -> bool:
        """A link that we dialled there is still greeting."""
        return any(
            link.outgoing and link.address == address and link.state == states.GREETING
            for link in self.core.links.values()
        )

    def _refresh(self) -> None:
        """Work out whom a link is missing to."""
        self._stale, self.look_at = False, NEVER
        wanted = self._wanted()
        gone = [t for t in self.targets.values() if t.address not in wanted and t.dialling_since is None]
        for target in gone:
            del self.targets[target.address]
        vain = [target for target in gone if target.vain] if self.many else []
        for address, node in wanted.items():
            if address not in self.targets:
                tries = max(self.brief.get(node, 0) - BRIEF_FEW, 0)
                wait = self.core.jitter(YIELD_DELAY if node and node < self.core.store.node else 0.0)
                wait = self._backoff(tries) if tries else wait
                next_at = self.core.now + wait
                if vain:  # it takes their turn: else a thousand that are gone would make room for each other at once
                    next_at, tries = max(next_at, vain[-1].next_at), max(tries, vain.pop().tries)
                self.targets[address] = Target(address, node, next_at, tries)
        # Who had left may be back, or be the only one who is still where it was.
        alone, soon = not self.core.ready_peers(), self.core.now + self.core.settings.reconnect_max
        for address, target in self.targets.items():
            if alone or self.core.is_counted(wanted.get(address, "")):
                target.next_at = min(target.next_at, soon)

    def _wanted(self) -> dict[str, str]:
        core = self.core
        if core.state in (states.LEFT, states.SUPERSEDED):
            return {}
        linked = {peer.node for peer in core.ready_peers()}
        if core.whole():  # who has been met is known to the member list from then on
            self.hints = {address: node for address, node in self.hints.items() if node not in linked}
        others = dict(self.hints)
        if core.state not in (states.JOINING, states.STARTING_OVER) or core.store.cluster():
            out = core.state == states.STARTING_OVER  # whoever is left may be out as well
            wanted = (JOINING, MEMBER, EVICTED) if out else (JOINING, MEMBER)
            members = [r for r in core.store.members().values() if r.state in wanted and r.node != core.store.node]
            others |= {record.address: record.node for record in members if record.address}
            # Who is gone may have had the address of another: nobody is dialled where somebody is linked.
            others |= {record.address: record.node for record in members if record.address and record.node in linked}
        counted = set(core.replica.roster().counted) - {core.store.node}
        if self.was and counted and not linked:  # without other members only a copy's original can be there
            others.setdefault(self.was, "")
        alone = self._left_alone(linked)
        addresses = self._few({address: node for address, node in others.items() if address not in alone}, linked)
        # RULE: a name for all nodes may lead to others than those that it has led to.  Else parts of a cluster whose
        # members have all moved would never meet again.
        apart = core.whole() and not (self._next_to() if self.many else counted) <= linked
        for address, node in self.seeds.items():
            # Whoever was met there may have been evicted, have moved, or have come back since: a node that gets in
            # knows no members yet, and one without any link may know none by their present addresses.
            # An evicted one that has evicted us in turn dials us as little as we would dial it.
            missed = core.is_counted(node) or core.is_evicted(node) or not core.whole() or not linked
            if not node or (missed and (node not in linked or (apart and address not in others))):
                addresses.setdefault(address, node)
        return {address: node for address, node in addresses.items() if address not in alone}

    def _left_alone(self, linked: set[str]) -> set[str]:
        """Addresses that lead to this node, or to who is linked: each new link would take the place of the good one.

        RULE: not for ever.  Whoever should be there may be back, and know no way to anybody.
        """
        core = self.core
        self.led = {at: led for at, led in self.led.items() if led[0] in linked or led[0] == core.store.node}
        until = {at: led[2] for at, led in self.led.items() if led[2] > core.now}
        self.look_at = min(until.values(), default=NEVER)
        entering = not core.whole() and self._has_way_in()  # then a new link would end what is under way, however long
        return {core.address, *(self.led if entering else until)}

    def _few(self, others: dict[str, str], linked: set[str]) -> dict[str, str]:
        """Who has no link: in small clusters all of them; above that, as many as bring the links to a few.

        RULE: besides, everybody looks for the next one in name order, and for the one before, through all that lie
        between it and those that it is linked to.  Else parts of a cluster that were cut off from each other, and in
        which everybody has links enough, would never meet again.
        """
        addresses = {address: node for address, node in others.items() if node not in linked}
        self.many = len(others) >= ALL_LINKED * self.core.settings.full_mesh_max
        if not self.many:
            return addresses
        self.sought = {node: until for node, until in self.sought.items() if until > self.core.now}
        few = [address for address, node in addresses.items() if node in self.sought]
        for way in self._ways({node: address for address, node in addresses.items()}, linked):
            few += self._some([address for address in way if address not in few], 1)
        want = LINKS * self.core.settings.fan_out - len(linked) - len(few)
        few += self._some([address for address in addresses if address not in few], want, self.core.rng.random)
        return {address: addresses[address] for address in few}

    def _ways(self, missed: dict[str, str], linked: set[str]) -> tuple[list[str], list[str]]:
        """Addresses of the members after this one in name order up to the first with a link, and of those before it."""
        after = [name for name in self._ring() if name in missed or name in linked]
        before = reversed(after)
        return (
            [missed[name] for name in takewhile(missed.__contains__, after)],
            [missed[name] for name in takewhile(missed.__contains__, before)],
        )

    def _next_to(self) -> set[str]:
        """The members before and after this one in name order.  Of parts of a cluster, some have theirs in another."""
        ring = self._ring()
        return {*ring[:1], *ring[-1:]}

    def _ring(self) -> list[str]:
        """The other members in name order, beginning behind this one."""
        names = self.core.replica.roster().counted
        own = bisect_right(names, self.core.store.node)
        return [name for name in names[own:] + names[:own] if name != self.core.store.node]

    def _some(self, addresses: list[str], count: int, chance: Callable[[], float] = lambda: 0.0) -> list[str]:
        """So many of them: those that are being tried, then who never was, or not for the longest time."""
        trying = [one for one in addresses if one in self.targets and self.targets[one].trying()]
        rest = [address for address in addresses if address not in trying] if len(trying) < count else []
        longest = nsmallest(count - len(trying), rest, key=lambda one: (self.dialled.get(one, 0.0), chance()))
        return (trying + longest)[: max(count, 0)]
