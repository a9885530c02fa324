"""Decides which addresses to dial and when: seeds and unlinked members, with jittered exponential backoff.

Discovery is transitive: every member record has an address, so one seed leads to all members. Above four times
`full_mesh_max` members, a node dials only a few: its neighbours in name order and some random others. While it has too
few links, it tries all members in turn.

A seed that is a DNS name with several addresses stands for one seed per address.

A spoke dials only its seeds, and nobody dials a spoke.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from heapq import nsmallest
from itertools import takewhile

from crdtsync.membership.records import EVICTED, JOINING, LEFT, MEMBER, MemberRecord
from crdtsync.replication import peers as states
from crdtsync.replication.context import ALL_LINKED, LINKS, NEVER, Context
from crdtsync.replication.links.names import Names
from crdtsync.replication.peers import Link

FIRST_DELAY = 0.05  # seconds; the backoff starts here and doubles up to reconnect_max
YIELD_DELAY = 0.1  # seconds that the higher-named node waits, so that two nodes rarely dial each other at once
DEPARTED_DELAY = 60.0  # maximum seconds between dials to a departed node, whose successor may not know this node
TRIES_MAX = 30  # cap on the failure count; by then the backoff has reached any configurable limit
SHORT_LIVED_MAX = 3  # consecutive short-lived links that are tolerated before backing off, since connections do break
SEEK_DURATION = 2.0  # multiple of connect_timeout for which `seek` keeps dialing a member
DIAL_TIMEOUT = 2.0  # multiple of connect_timeout after which an unanswered dial counts as failed
AVOID = 60.0  # seconds before redialing an address that led to a linked peer; doubles each time
AVOID_MAX = 3600.0  # upper bound of that delay; each such dial replaces a healthy link


class Target:
    """An address to dial, with its backoff state."""

    def __init__(self, address: str, node: str, next_at: float, tries: int = 0) -> None:
        self.address, self.node, self.next_at = address, node, next_at
        self.tries = tries
        self.failed_last = False  # the last dial produced no link
        self.left = False  # the node that last answered said that it has left
        self.dialling_since: float | None = None

    def trying(self) -> bool:
        """Return whether the outcome of the current attempt is still unknown."""
        return not self.failed_last or self.dialling_since is not None


class Dialer:
    """Keeps a link, or an attempt to make one, to every node that should be linked."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self.names = Names(ctx)
        self.given = list(ctx.settings.join)  # the seeds before their names are expanded
        self.tried: set[str] = set()  # seeds that have answered or failed
        self.seeds: dict[str, str] = dict.fromkeys(ctx.settings.join, "")  # address -> node found there
        self.hints: dict[str, str] = {}  # address -> node, from member lists received during bootstrap
        mine = ctx.me()
        self.previous_address = (
            mine.address if mine is not None else ""
        )  # this node's previous address; another may have it now
        # Address -> (node that answered, possibly this one; seconds to avoid the address; end of that period).
        self.answered_by: dict[str, tuple[str, float, float]] = {}
        self.refresh_at = NEVER  # when the first of those periods ends
        self.targets: dict[str, Target] = {}
        self.short_lived: dict[str, int] = {}  # node -> number of consecutive short-lived links
        self.dialled: dict[str, float] = {}  # address -> time of the last dial, oldest first
        self.sought: dict[str, float] = {}  # node -> time until which it is dialed even if there are enough links
        self.partial_mesh = False  # whether the cluster is too large to dial every member
        self._stale = True

    def changed(self) -> None:
        """Note that members, addresses or links have changed."""
        self._stale = True

    def hint(self, members: Iterable[MemberRecord]) -> None:
        """Add members that a joiner may dial in addition to its seeds."""
        for record in members:
            useful = record.state == MEMBER and record.address and record.node != self.ctx.store.node
            if useful and len(self.hints) < self.ctx.settings.members_max:
                self.hints[record.address] = record.node
        self._stale = True

    def add_seeds(self, addresses: Sequence[str]) -> list[str]:
        """Add seed addresses, as in the `join` setting. Return those that are new."""
        fresh = [address for address in addresses if address not in self.given]
        self._set_seeds([*self.given, *fresh])
        for address in self.names.expand(addresses):  # an explicit request overrides any backoff
            self.answered_by.pop(address, None)
            if address in self.targets:
                self.targets[address].next_at = self.ctx.now
        self._stale = True
        return fresh

    def _set_seeds(self, given: list[str]) -> None:
        self.given = given
        self.seeds = {address: self.seeds.get(address, "") for address in self.names.expand(given)}
        self.tried.intersection_update(self.seeds)
        self._stale = True

    def resolved(self, name: str, addresses: Sequence[str]) -> None:
        """Note the addresses of a DNS name, and dial it at once if they have changed."""
        before = self.names.update(name, addresses)
        if before is None:
            return
        self._set_seeds(self.given)
        if self.answered_by.get(name, ("",))[0] == self.ctx.store.node:  # a rotating name must not break healthy links
            del self.answered_by[name]
        self.tried.discard(name)
        if name in self.seeds:
            self.seeds[name] = ""
        target = self.targets.get(name)
        if target is not None and (before or target.dialling_since is None):  # a dial to an old address may hang
            target.next_at, target.tries, target.dialling_since = self.ctx.now, 0, None

    def untried_seeds(self) -> list[str]:
        """Return the seeds that have neither answered nor failed yet."""
        return [address for address in self.seeds if address not in self.tried and address != self.ctx.address]

    def redial_seeds(self) -> None:
        """Dial even the seeds that led to a linked node. A load balancer may pick another node this time."""
        self.seeds = dict.fromkeys(self.seeds, "")
        self._stale = True

    def member_restarted(self, record: MemberRecord) -> None:
        """Allow dialing the address of a restarted member, even if another node answered there before."""
        self.answered_by.pop(record.address, None)

    def seek(self, node: str) -> bool:
        """Dial a member for a while, even if there are enough links. Return whether its address is unreachable."""
        ctx, record = self.ctx, self.ctx.record(node)
        before = self.sought.get(node, 0.0)
        self.sought[node] = ctx.now + SEEK_DURATION * ctx.settings.connect_timeout
        if before <= ctx.now:
            if record is not None:
                self.answered_by.pop(record.address, None)  # the member may be back at this address
            self._refresh()
        target = self.targets.get(record.address) if record is not None else None
        return target is None or target.failed_last

    def end_backoff(self, node: str) -> None:
        """Dial a node at once, because the cause of its failed dials has probably passed."""
        for target in self.targets.values():
            if target.node == node:
                target.next_at, target.tries = self.ctx.now, 0

    def hurry(self) -> None:
        """Try every address once more, at once."""
        self._refresh()
        for target in self.targets.values():
            target.next_at, target.failed_last = self.ctx.now, False

    def is_dialing(self) -> bool:
        """Return whether the outcome of some attempt is still unknown."""
        if self._stale:
            self._refresh()
        return any(target.trying() for target in self.targets.values())

    def drop_seeds(self, addresses: Iterable[str]) -> None:
        """Undo `add_seeds`, and forget the hints learned through the seeds."""
        self.hints.clear()
        dropped = set(addresses)
        self._set_seeds([address for address in self.given if address not in dropped])

    # -- outcomes of a dial
    def connected(self, address: str) -> None:
        """Note that an outgoing connection has opened."""
        target = self.targets.get(address)
        if target is not None:
            target.dialling_since = None
            target.next_at = self.ctx.now + self.ctx.settings.connect_timeout  # the handshake has ended by then

    def met(self, link: Link, node: str) -> None:
        """Note that a link has completed its handshake with `node`, which may be this node itself."""
        if link.address in self.seeds:
            self.tried.add(link.address)
            # Meeting itself completes `join` (see `Engine.met`). Nodes that wait to found a cluster keep their links.
            if node == self.ctx.store.node or self.ctx.may_found():
                self.seeds[link.address] = node
        if link.outgoing and not self._redial_soon(node):
            before, alone, _ = self.answered_by.get(link.address, ("", 0.0, 0.0))
            # A load-balanced seed leads to a different node each time, so that does not reset the delay.
            alone = min(2 * alone, AVOID_MAX) if before and (before == node or link.address in self.seeds) else AVOID
            self.answered_by[link.address] = node, alone, self.ctx.now + alone
            if link.address in self.seeds:
                self.seeds[link.address] = node
            target = self.targets.get(link.address)
            if target is not None:
                target.tries, target.left, target.next_at = 0, False, self.ctx.now + FIRST_DELAY
        self._stale = True

    def _redial_soon(self, node: str) -> bool:
        """Return whether to redial soon an address that led to `node`. A load balancer may pick another node then.

        A member redials if it reached itself and has no links. A bootstrapping node redials until it finds a member.
        """
        if self.ctx.is_active():
            return node == self.ctx.store.node and not self.ctx.ready_peers()
        return not self._linked_to_member()

    def _linked_to_member(self) -> bool:
        """Return whether there is a link to a member, which could sponsor this node."""
        return any(peer.state == states.MEMBER for peer in self.ctx.ready_peers())

    def ended(self, link: Link, node: str) -> None:
        """Note that a ready link has closed, and back off after several short-lived links in a row.

        The two nodes may hit the same error on every link, whichever of them dials.
        """
        known = {
            *self.ctx.store.identity.members(),
            *self.seeds.values(),
            *self.hints.values(),
        }  # anyone can invent a name
        self.short_lived = {name: count for name, count in self.short_lived.items() if name in known}
        if self.ctx.now >= link.opened + self.ctx.settings.reconnect_max:
            self.short_lived.pop(node, None)
        elif node in known:
            self.short_lived[node] = min(self.short_lived.get(node, 0) + 1, TRIES_MAX)
            self.targets.pop(link.address, None)

    def met_left(self, address: str) -> None:
        """Note that the node at this address said that it has left."""
        if address in self.targets:
            self.targets[address].left = True

    def failed(self, address: str) -> None:
        """Back off after a dial or its handshake has failed."""
        if address in self.seeds:
            self.tried.add(address)
        target = self.targets.get(address)
        if target is not None:
            departed = self._departed(target) and self.ctx.is_active() and self.ctx.ready_peers()
            target.next_at = self.ctx.now + self._backoff(target.tries, DEPARTED_DELAY if departed else 0.0)
            target.tries = min(target.tries + 1, TRIES_MAX)
            target.dialling_since, target.failed_last = None, True
            self._stale = True  # the target may have been kept only because the dial was pending

    def _backoff(self, tries: int, least: float = 0.0) -> float:
        """Return the seconds to wait after `tries` failed dials."""
        delay = min(FIRST_DELAY * 2**tries, self.ctx.settings.reconnect_max)
        return max(delay, least) * self.ctx.rng.uniform(0.5, 1.0)

    def _departed(self, target: Target) -> bool:
        """Return whether the node at a target has left, by its own report or the member list, or is only a hint."""
        if target.address not in self.seeds and not self.ctx.is_counted(target.node):
            return True
        there = {
            record.state for record in self.ctx.store.identity.members().values() if record.address == target.address
        }
        return target.left or there == {LEFT}

    # -- timers
    def due(self) -> float:
        if self._stale:  # refresh here, which is cheaper than an extra engine tick
            self._refresh()
        return min(self.refresh_at, self.names.resolve_at, *map(self._due_at, self.targets.values()))

    def tick(self) -> None:
        """Dial the targets that are due."""
        if self._stale or self.refresh_at <= self.ctx.now:
            self._refresh()
        self.names.tick()
        for target in list(self.targets.values()):
            if self._due_at(target) > self.ctx.now:
                continue
            if target.dialling_since is not None:
                self.failed(target.address)
            elif not self._pending(target.address):
                target.dialling_since = self.ctx.now
                self.dialled.pop(target.address, None)
                self.dialled[target.address] = self.ctx.now
                if len(self.dialled) > self.ctx.settings.members_max:
                    del self.dialled[next(iter(self.dialled))]
                self.ctx.connect(target.address)
            else:
                target.next_at = self.ctx.now + FIRST_DELAY

    def _due_at(self, target: Target) -> float:
        if target.dialling_since is not None:
            return target.dialling_since + DIAL_TIMEOUT * self.ctx.settings.connect_timeout
        return target.next_at

    def _pending(self, address: str) -> bool:
        """Return whether an outgoing link to the address is still in its handshake."""
        return any(
            link.outgoing and link.address == address and link.state == states.GREETING
            for link in self.ctx.links.values()
        )

    def _refresh(self) -> None:
        """Recompute the addresses to dial."""
        self._stale, self.refresh_at = False, NEVER
        wanted = self._wanted()
        if self.names.addresses:
            self.names.watch([*wanted, *(self.given if self._incomplete(wanted) else ())])
        gone = [t for t in self.targets.values() if t.address not in wanted and t.dialling_since is None]
        for target in gone:
            del self.targets[target.address]
        failed_last = [target for target in gone if target.failed_last] if self.partial_mesh else []
        for address, node in wanted.items():
            if address not in self.targets:
                tries = max(self.short_lived.get(node, 0) - SHORT_LIVED_MAX, 0)
                wait = self.ctx.jitter(YIELD_DELAY if node and node < self.ctx.store.node else 0.0)
                wait = self._backoff(tries) if tries else wait
                next_at = self.ctx.now + wait
                if failed_last:  # inherit a failed target's backoff, or many dead nodes would be dialed in a tight loop
                    next_at, tries = max(next_at, failed_last[-1].next_at), max(tries, failed_last.pop().tries)
                self.targets[address] = Target(address, node, next_at, tries)
        # A departed node may have rejoined, or be the only node still at its old address.
        alone, soon = not self.ctx.ready_peers(), self.ctx.now + self.ctx.settings.reconnect_max
        for address, target in self.targets.items():
            if alone or self.ctx.is_counted(wanted.get(address, "")):
                target.next_at = min(target.next_at, soon)

    def _incomplete(self, wanted: dict[str, str]) -> bool:
        """Return whether a new address behind a seed's name could lead to a node that this one needs."""
        ctx = self.ctx
        if ctx.state in (states.JOINING, states.STARTING_OVER):
            return not self._linked_to_member()
        return any(ctx.is_counted(node) and node != ctx.store.node for node in wanted.values())

    def _wanted(self) -> dict[str, str]:
        ctx = self.ctx
        if ctx.state in (states.LEFT, states.SUPERSEDED):
            return {}
        linked = {peer.node for peer in ctx.ready_peers()}
        if ctx.settings.is_spoke:
            return {address: node for address, node in self.seeds.items() if node not in linked}
        linked -= ctx.replica.roster().spokes
        if ctx.is_active():  # once linked, a node is known through the member list
            self.hints = {address: node for address, node in self.hints.items() if node not in linked}
        others = dict(self.hints)
        if ctx.state not in (states.JOINING, states.STARTING_OVER) or ctx.store.identity.cluster():
            out = ctx.state == states.STARTING_OVER  # every remaining node may be evicted too
            wanted = (JOINING, MEMBER, EVICTED) if out else (JOINING, MEMBER)
            members = [
                r for r in ctx.store.identity.members().values() if r.state in wanted and r.node != ctx.store.node
            ]
            others |= {record.address: record.node for record in members if record.address}
            # A vanished node may share its address with a linked one. Never dial the address of a linked node.
            others |= {record.address: record.node for record in members if record.address and record.node in linked}
        counted = set(ctx.replica.roster().listening) - {ctx.store.node}
        if (
            self.previous_address and counted and not linked
        ):  # with no other members, only the original of a copy can be there
            others.setdefault(self.previous_address, "")
        alone = self._avoided(linked)
        addresses = self._select({address: node for address, node in others.items() if address not in alone}, linked)
        # RULE: keep dialing a load-balanced seed, which may lead to other nodes than before. Otherwise partitions of a
        # cluster whose members have all changed address would never reconnect.
        apart = ctx.is_active() and not (self._neighbours() if self.partial_mesh else counted) <= linked
        for address, node in self.seeds.items():
            # The node found at a seed may since have been evicted, moved or rejoined. A bootstrapping node knows no
            # members yet, and a node without links may know only stale addresses. Two nodes that have evicted each
            # other would never dial each other except through a seed.
            missed = ctx.is_counted(node) or ctx.is_evicted(node) or not ctx.is_active() or not linked
            if not node or (missed and (node not in linked or (apart and address not in others))):
                addresses.setdefault(address, node)
        return {address: node for address, node in addresses.items() if address not in alone}

    def _avoided(self, linked: set[str]) -> set[str]:
        """Return the addresses that lead to this node or a linked peer. Dialing them would replace a healthy link.

        RULE: the exclusion expires. The node that belongs at the address may be back and know no other address.
        """
        ctx = self.ctx
        self.answered_by = {
            at: answered_by
            for at, answered_by in self.answered_by.items()
            if answered_by[0] in linked or answered_by[0] == ctx.store.node
        }
        until = {at: answered_by[2] for at, answered_by in self.answered_by.items() if answered_by[2] > ctx.now}
        self.refresh_at = min(until.values(), default=NEVER)
        entering = not ctx.is_active() and self._linked_to_member()  # a new link would abort the bootstrap's transfers
        return {ctx.address, *(self.answered_by if entering else until)}

    def _select(self, others: dict[str, str], linked: set[str]) -> dict[str, str]:
        """Choose unlinked nodes to dial: all of them in a small cluster, otherwise enough to reach the link target.

        RULE: every node also dials its successor and predecessor in name order, trying all nodes up to the nearest
        linked one. Otherwise partitions in which every node has enough links would never reconnect.
        RULE: the holders of each bucket form such a ring too, because other members do not pass that bucket on.
        """
        addresses = {address: node for address, node in others.items() if node not in linked}
        self.partial_mesh = len(others) >= ALL_LINKED * self.ctx.tuning.full_mesh_max
        if not self.partial_mesh:
            return addresses
        self.sought = {node: until for node, until in self.sought.items() if until > self.ctx.now}
        few = [address for address, node in addresses.items() if node in self.sought]
        missed, placement = {node: address for address, node in addresses.items()}, self.ctx.replica.placement()
        groups = placement.groups(self.ctx.store.node) if placement.partial else []
        for names in (self.ctx.replica.roster().listening, *groups):
            for way in self._ring_paths(names, missed, linked):
                few += self._least_recent([address for address in way if address not in few], 1)
        want = LINKS * self.ctx.tuning.fan_out - len(linked) - len(few)
        few += self._least_recent([address for address in addresses if address not in few], want, self.ctx.rng.random)
        return {address: addresses[address] for address in few}

    def _ring_paths(self, names: list[str], missed: dict[str, str], linked: set[str]) -> tuple[list[str], list[str]]:
        """Return the addresses of this node's ring successors, and of its predecessors, up to the first linked one."""
        after = [name for name in self._ring(names) if name in missed or name in linked]
        before = reversed(after)
        return (
            [missed[name] for name in takewhile(missed.__contains__, after)],
            [missed[name] for name in takewhile(missed.__contains__, before)],
        )

    def _neighbours(self) -> set[str]:
        """Return this node's two ring neighbours. In a partitioned cluster, some node has one in another partition."""
        ring = self._ring(self.ctx.replica.roster().listening)
        return {*ring[:1], *ring[-1:]}

    def _ring(self, names: list[str]) -> list[str]:
        """Return the other nodes among the sorted `names`, starting after this node and wrapping around."""
        own = bisect_right(names, self.ctx.store.node)
        return [name for name in names[own:] + names[:own] if name != self.ctx.store.node]

    def _least_recent(self, addresses: list[str], count: int, tiebreak: Callable[[], float] = lambda: 0.0) -> list[str]:
        """Choose up to `count` addresses: first those being tried, then those least recently dialed."""
        trying = [one for one in addresses if one in self.targets and self.targets[one].trying()]
        rest = [address for address in addresses if address not in trying] if len(trying) < count else []
        longest = nsmallest(count - len(trying), rest, key=lambda one: (self.dialled.get(one, 0.0), tiebreak()))
        return (trying + longest)[: max(count, 0)]
