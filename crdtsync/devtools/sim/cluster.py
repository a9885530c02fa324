"""The nodes of one run, and what clients, operators and faults do to them."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from crdtsync.config import Config
from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.devtools.sim.extended import LAST_EXTENDED, ExtendedWorkload
from crdtsync.devtools.sim.leftovers import LeftoverAudit
from crdtsync.devtools.sim.network import Network
from crdtsync.devtools.sim.node import SimNode, Written
from crdtsync.devtools.sim.pages import PageWorkload
from crdtsync.devtools.sim.placement import Placer
from crdtsync.devtools.sim.plan import Plan
from crdtsync.devtools.sim.renewals import Removal, Renewal
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.retirements import not_shrunk
from crdtsync.devtools.sim.sessions import Sessions
from crdtsync.devtools.sim.settings import HEARTBEAT, engine_tuning, node_config, placed
from crdtsync.devtools.sim.workload import LAST, Operation, choose
from crdtsync.devtools.sim.world import Violation, World
from crdtsync.errors import BatchTooLarge
from crdtsync.membership import leases
from crdtsync.membership.clusters import restored_id
from crdtsync.membership.placement import LOADING
from crdtsync.membership.records import MEMBER, MemberRecord
from crdtsync.replication.peers import STARTING_OVER, SUPERSEDED
from crdtsync.replication.tuning import Tuning
from crdtsync.storage.idempotency_table import Request

FIRST_PORT = 7400
FOUNDER = "n0"
CLOCK_TOLERANCE = 3.0  # seconds that a clock may have run ahead before the final phase has to skip time
CONCURRENT_SHARE = 0.2  # approximate share of operations issued during a sync or commit; see `SimNode`
ABSENCE = (1.5, 3.5)  # seconds of absence for a node that is evicted meanwhile


class Cluster:
    """All nodes of a run by name, including those that are down or have left."""

    def __init__(self, world: World, plan: Plan) -> None:
        self.world, self.plan = world, plan
        self.network = Network(world, plan.weather.without_faults())
        self.endings = LeftoverAudit()
        self.checkers = Checkers(world)
        self.sessions = Sessions(world, self)
        self.extended, self.pages = ExtendedWorkload(self), PageWorkload(self)
        self.totals: Counter[str] = Counter()  # totals of the nodes' own counters
        self.nodes: dict[str, SimNode] = {}
        self.evicted: set[str] = set()  # nodes that were ever evicted, or that joined through such a node
        self.regained: dict[str, int] = {}  # when an edge node whose lease ran out got another, in µs; 0 until then
        self.asked_to_leave: set[str] = set()  # nodes that were asked to leave or proposed for eviction
        self.rejoining: set[str] = set()  # nodes still in a full resync caused by a duplicated join request
        self.placer = Placer(world, plan, self.nodes)
        self.away: set[str] = set()  # nodes that stay down long enough to be evicted
        self.clones: list[tuple[SimNode, SimNode]] = []  # pairs of a node and its clone
        self.state_losses = 0  # number of directories that lost state: replaced, copied or truncated
        self.to_restore = 0  # pending restores from an old copy; they happen even after the faults stop
        self.ahead = 0.0  # the most seconds by which any clock was ahead of true time
        self.operations = 0
        self._ports = FIRST_PORT
        self._names = self._edge_names = self._placeholder_ids = 0

    # -- setup and workload
    def found(self) -> None:
        """Start the first nodes: one founds the cluster, the others join through it."""
        first = self.add(None)
        for _ in range(self.plan.nodes - 1):
            self.add(first)
        for _ in range(self.plan.edges):
            self.add_edge(first)

    def add(self, sponsor: SimNode | None) -> SimNode:
        """Start a new node with an empty disk."""
        name = f"n{self._names}"
        node = SimNode(self, name, SimDisk(self.world.rng), sponsor)
        self.placer.place(node, self.plan.placement[self._names] if self._names < len(self.plan.placement) else None)
        self._names += 1
        return self._start(node, self._names - 1)

    def add_edge(self, server: SimNode) -> SimNode:
        """Start a new edge node with an empty disk."""
        node = SimNode(self, f"e{self._edge_names}", SimDisk(self.world.rng), server)
        node.replica.edge = True
        self.equip(node, self._edge_names)
        self._edge_names += 1
        return self._start(node, -self._edge_names)

    def equip(self, edge: SimNode, number: int) -> None:
        """Give a new edge node its buckets. Every second one gets a certificate that limits its writes."""
        edge.replica.role = "shop" if number % 2 else None
        self.placer.place(edge)

    def _start(self, node: SimNode, clock: int) -> SimNode:
        node.skew, drift = (of[clock % len(of)] for of in (self.plan.skews, self.plan.drifts))
        node.set_rate(drift)
        self.nodes[node.name] = node
        node.boot()
        return node

    def placeholder_id(self) -> int:
        """Return a new negative placeholder id for a private actor."""
        self._placeholder_ids -= 1
        return self._placeholder_ids

    def seeds(self, sponsor: SimNode | None) -> tuple[str, ...]:
        """Return a node's seed addresses: its sponsor and the founder, which never moves or leaves."""
        founder = self.nodes[FOUNDER].address
        return () if sponsor is None else tuple({sponsor.address: None, founder: None})

    def config(self, node: SimNode) -> Config:
        """Return the settings for a node's next incarnation."""
        config = node_config(self.plan, node.identity, node.address, self.seeds(node.sponsor), node.accept_damage)
        if self.plan.star and node.identity != FOUNDER:
            config = replace(config, listen="", join=(self.nodes[FOUNDER].address,))
        return placed(config, self.plan, node.replica.patterns, node.edge)

    def tuning(self) -> Tuning:
        return engine_tuning(self.plan)

    def opened(self, node: SimNode) -> None:
        """Prepare a node's store before the engine is created. A backup becomes a new cluster, as in `restore`."""
        if node.disk.is_backup:
            store, identity = node.store, node.store.identity
            identity.follow(restored_id(identity.cluster(), self.world.rng.getrandbits(32)))
            identity.put_members([MemberRecord(node=store.node, epoch=1, state=MEMBER, start=identity.start)])
            awaited = leases.leases_after_restore(int(self.plan.lease * 1000))
            store.side_file(leases.FILE, dict[str, leases.Lease]).write(awaited)
            store.flush()
            node.disk.is_backup = False

    def fresh_address(self) -> str:
        """Return an unused address."""
        self._ports += 1
        return f"127.0.0.1:{self._ports}"

    def formed(self) -> str:
        """Return "" once the initial nodes have formed a cluster, else which nodes are missing."""
        waiting = [node.name for node in self.nodes.values() if not node.writable()]
        waiting += [FOUNDER] if self.plan.edges and not self.nodes[FOUNDER].replica.published() else []
        return f"waiting for {', '.join(waiting)}" if waiting else ""

    def replicas(self) -> list[SimReplica]:
        """Return the replicas of all nodes, running or not."""
        return [node.replica for node in self.nodes.values()]

    def running(self) -> list[SimNode]:
        """Return the running nodes in name order."""
        return [self.nodes[name] for name in sorted(self.nodes) if self.nodes[name].up]

    def writable(self) -> list[SimNode]:
        """Return the nodes that accept writes, in name order."""
        return [node for node in self.running() if node.writable()]

    def servers(self) -> list[SimNode]:
        """Return the writable nodes that are not edge nodes."""
        return [node for node in self.writable() if not node.edge]

    def edges(self) -> list[SimNode]:
        """Return the writable edge nodes that have no clone."""
        cloned = {node.identity for node, _ in self.clones}
        return [node for node in self.writable() if node.edge and node.identity not in cloned]

    def work(self) -> None:
        """Turn on the plan's network faults and schedule its operations over its duration."""
        self.network.weather = self.plan.weather
        pace = self.plan.duration / self.plan.operations / (1 - CONCURRENT_SHARE)
        rng = self.world.rng

        def one() -> None:
            ready = self.writable()
            if ready:
                self.operate(rng.choice(ready))
            if self.operations < self.plan.operations:
                self.world.after(rng.expovariate(1 / pace), one)

        one()
        self.extended.start()

    def working(self) -> bool:
        """Return whether the workload has started and not yet finished."""
        return 0 < self.operations < self.plan.operations

    def buckets_for(self, node: SimNode) -> list[str]:
        """Return the buckets that a node's clients may write to next."""
        return [bucket for bucket in self.plan.buckets if node.accepts(bucket)]

    def operate(self, node: SimNode) -> None:
        """Issue one random client operation or batch at a node."""
        if buckets := self.buckets_for(node):
            self.operate_on(node, self.world.rng.choice(buckets))

    def operate_on(self, node: SimNode, bucket: str) -> None:
        """Issue one random client operation or batch on a bucket that the node accepts writes to."""
        rng, plan = self.world.rng, self.plan
        operations = self.pages.choose(node, bucket) or self.extended.choose(node, bucket)
        if not operations:
            count = rng.randint(2, 6) if rng.random() < plan.batches else 1
            operations = [choose(rng, plan.cold, plan.counting) for _ in range(count)]
        if plan.requests and rng.random() < plan.requests:
            done = self.sessions.request(node, bucket, operations)
        else:
            done = self.write(node, bucket, operations) is not None
        if done:
            self.operations += 1
            self.sessions.wrote(node, bucket)

    def write(
        self, node: SimNode, bucket: str, operations: list[Operation], request: Request | None = None
    ) -> Written | None:
        """Call `SimNode.write`. Return None too if deleting a large key exceeds the simulator's small batch limit."""
        try:
            return node.write(bucket, operations, request)
        except BatchTooLarge as error:
            self.world.count(f"refused: {error.counter}")
            return None

    def admitted(self, node: SimNode, sponsor: str) -> None:
        """Record that a node has joined. If its sponsor was evicted, so is it: the others may know neither."""
        self.rejoining.discard(node.identity)
        if sponsor in self.evicted:
            self.evicted.add(node.identity)

    # -- faults
    def power_off(self, node: SimNode) -> None:
        """Cut a node's power and restart it later."""
        node.power_off()
        self.boot_later(node)

    def kill(self, node: SimNode) -> None:
        """Kill a node's process and restart it later."""
        node.kill()
        self.boot_later(node)

    def replace_disk(self, node: SimNode, disk: SimDisk) -> None:
        """Restart a node on another disk. Events that only the old disk held may be lost."""
        node.power_off()
        self.lost_state(node)
        self.checkers.disk_lost(node.replica)
        node.new_disk(disk)
        others = [other for other in self.servers() if other is not node]
        if others and not disk.files:  # without a sponsor, an empty founder would found a second cluster
            node.sponsor = self.world.rng.choice(others)
        self.boot_later(node)

    def lost_state(self, node: SimNode) -> None:
        """Record that a node's directory has been replaced, copied or truncated."""
        self.state_losses += 1
        if self.plan.placement and not node.edge:
            self.checkers.may_be_emptied.update(self.plan.buckets)

    def restore(self, node: SimNode, copy: SimDisk) -> None:
        """Restore a node from an earlier copy of its directory."""
        self.to_restore -= 1
        self.replace_disk(node, copy)

    def wipe(self, node: SimNode) -> None:
        """Replace an unrecoverable disk with an empty one, as soon as another node can sponsor the join."""
        node.disk.unrecoverable = True
        if any(other is not node for other in self.servers()):
            self.world.count("damaged disk replaced")
            self.replace_disk(node, SimDisk(self.world.rng))
        else:
            self.world.after(0.5, lambda: self.wipe(node) if node.disk.unrecoverable else None)

    def replace_last_member(self) -> bool:
        """Wipe the only member that is not resyncing after a forced eviction, if it has corrupt rows.

        This is the operator's decision, never a node's: the member that remains afterwards may hold rows that were
        since removed and garbage-collected. Return False if the cluster is not in this state.
        """
        left = [node for node in self.members() if node.state() != STARTING_OVER and not node.edge]
        if not self.checkers.may_collect_alone or len(left) != 1 or not left[0].writable():
            return False
        last = left[0]
        if not any(map(last.replica.holds_damage, last.replica.buckets())):
            return False
        self.world.count("last member replaced")
        last.sponsor = next((node for node in self.members() if node is not last and not node.edge), None)
        self.replace_disk(last, SimDisk(self.world.rng))
        return True

    def clone(self, node: SimNode) -> None:
        """Start a second process with a node's name on a copy of its directory."""
        copy = SimDisk(self.world.rng)
        copy.copy_from(node.disk)
        clone = SimNode(self, node.name + "'", copy, node.sponsor, identity=node.identity)
        clone.skew = node.skew
        clone.replica.edge, clone.replica.role = node.edge, node.replica.role
        clone.replica.patterns = node.replica.patterns
        self.nodes[clone.name] = clone
        self.clones.append((node, clone))
        self.checkers.stock.lost_state.add(node.identity)
        self.lost_state(node)
        clone.boot()

    def end_clone(self) -> None:
        """Shut down either the original or its clone for good, and restart the other."""
        for node, clone in self.clones:
            kept, gone = self.world.rng.sample((node, clone), 2)
            kept.kill()
            gone.kill()
            self.checkers.disk_lost(gone.replica)
            if kept is clone:  # the original node continues with the clone's directory
                self.checkers.take_over(clone.replica, node.replica)
                node.take_over(clone)
            clone.retired = True
            del self.nodes[clone.name]
            self.boot_later(node)
        self.clones.clear()

    def send_away(self, node: SimNode) -> None:
        """Keep a node down long enough for the others to evict it."""
        node.kill()
        self.away.add(node.name)
        self.evicted.add(node.identity)
        self.world.after(self.world.rng.uniform(0.2, 0.6), lambda: self._evict_absent(node))
        self.world.after(self.world.rng.uniform(*ABSENCE), lambda: self._come_back(node))

    def _evict_absent(self, node: SimNode) -> None:
        """Evict an absent node, retrying until a member accepts the proposal."""
        others = [other for other in self.servers() if other is not node]
        if node.name in self.away and not (others and self.world.rng.choice(others).evict(node.identity, False)):
            self.world.after(0.3, lambda: self._evict_absent(node))

    def _come_back(self, node: SimNode) -> None:
        self.away.discard(node.name)
        node.boot()

    def sleep(self, seconds: float) -> None:
        """Suspend all nodes for `seconds`, then deliver the messages that were held back."""
        self.world.note("----", f"asleep for {seconds:.0f} s")
        self.world.skip(seconds)
        self.network.deliver_stale()

    def movable(self) -> list[SimNode]:
        """Return the writable nodes other than the founder, whose address may be the only one that all nodes know."""
        return [node for node in self.running() if node.writable() and node.name != FOUNDER]

    def check_behind_horizon(self, node: SimNode, other: str) -> None:
        """Check that a node had a reason to fall behind another node's GC horizon.

        Only an evicted node may, unless a disk lost state: member lists are unreliable after that.
        """
        if node.identity not in self.evicted and not self.state_losses:
            raise Violation(f"floor: {node.name} was never evicted but is behind the GC horizon of {other}")

    def check_resync_cause(self, node: SimNode, reason: str) -> None:
        """Check that a full resync has a cause: an eviction, a leave, or a disk that lost or corrupted data.

        A duplicated join request can also admit a member a second time. If that node restarts during the resync, it
        continues the resync but no longer reports the original reason.
        """
        weather = self.plan.weather
        if "say joining" in reason and (weather.doubled or weather.late or weather.stale):
            self.rejoining.add(node.identity)
        expected = self.evicted | self.asked_to_leave | self.rejoining
        if not (node.identity in expected or self.state_losses or node.disk.flipped):
            raise Violation(f"started over: {node.name} began a full resync without cause: {reason}")

    def boot_later(self, node: SimNode) -> None:
        """Restart a node after a random delay, unless it is absent by then."""

        def boot() -> None:
            if node.name not in self.away:
                node.boot()

        self.world.after(self.world.rng.uniform(0.02, 0.8), boot)

    def join(self) -> bool:
        """Add a node that joins through a random member. Return False if there is none."""
        members = self.servers()
        if not members:
            return False
        self.add(self.world.rng.choice(members))
        return True

    def leave(self) -> bool:
        """Make a random member leave gracefully. Return False if none can."""
        members = self.servers()
        candidates = [node for node in self.movable() if not node.edge]
        if not candidates or len(members) < 3:
            return False
        node = self.world.rng.choice(candidates)
        self.asked_to_leave.add(node.identity)
        self.extended.hand_over(node)
        node.leave()
        return True

    def evict(self, force: bool = False) -> bool:
        """Evict a random member through another one. Evictions may overlap, each based on its own node's view."""
        members = self.servers()
        if len(members) < 3:
            return False
        operator, victim = self.world.rng.sample(members, 2)
        if not operator.evict(victim.identity, force):
            return False
        self.asked_to_leave.add(victim.identity)
        self.checkers.may_collect_alone |= force
        return True

    def evicts(self, operator: SimNode, victim: str) -> None:
        """Record an eviction. It also covers nodes unknown to `operator`, whose sponsor may be the one evicted."""
        self.evicted |= {victim, *({node.identity for node in self.nodes.values()} - operator.replica.members().keys())}
        known = operator.engine.placement()
        for bucket in self.plan.buckets:
            if set(known.ready_holders(bucket)) <= self.evicted:
                self.checkers.may_be_emptied.add(bucket)

    def discard(self, edge: SimNode) -> None:
        """Destroy an edge node with its disk, as happens to a pod."""
        edge.kill()
        self.checkers.disk_lost(edge.replica, reused=False)
        edge.retired = True
        del self.nodes[edge.name]

    # -- end of the run
    def stop_faults(self) -> None:
        """Stop all faults: heal the network, repair the disks, correct the clocks and start every node.

        Tombstones stamped by a clock that ran far ahead can be collected only once that time has come, so all nodes are
        suspended until then. Messages that were held back arrive hours late.
        """
        self.network.weather = self.plan.weather.without_faults()
        self.network.heal()
        self.end_clone()
        ahead = self.ahead
        for node in list(self.nodes.values()):
            node.disk.full = node.disk.fail_next_sync = node.disk.fail_next_write = False
            node.disk.end_after(0, power=False)
            node.set_clock()
            node.resume()
            if not node.up and node.name not in self.away:
                node.boot()
        self.world.note("----", "calm")
        if self.network.stale or ahead > CLOCK_TOLERANCE:
            self.sleep(max(ahead, self.world.rng.uniform(1, 3) * 3600))

    def members(self) -> list[SimNode]:
        """Return the nodes that must converge: all except those that have left."""
        return [self.nodes[name] for name in sorted(self.nodes) if not self.nodes[name].replica.has_left]

    def check_writable(self) -> None:
        """Check that every member accepts a write in every bucket after the faults have stopped."""
        last = [LAST, LAST_EXTENDED] if self.plan.extended else [LAST]
        for node in self.members():
            for bucket in filter(node.replica.may_write, self.plan.buckets):
                if not node.accepts(bucket) or node.write(bucket, last) is None:
                    raise Violation(f"refused: {node.name} rejects a write although the faults have stopped")

    def waiting(self) -> str:
        """Return "" if every wait for a token has been answered, else one that has not."""
        return self.sessions.waiting(self.members())

    def settled(self, collected: bool = True) -> str:
        """Return "" if the cluster has converged, else what is missing. `collected` also requires no tombstones."""
        members = self.members()
        if self.network.stale:
            return "delayed messages are still undelivered"
        if self.sessions.pending_retries:
            return f"{self.sessions.pending_retries} request retries are pending"
        if self.to_restore:
            return f"{self.to_restore} restores from old copies are pending"
        if pending := self._unready([node for node in members if not node.edge]) or self._replace_holders(members):
            return pending
        pending = self._unready([node for node in members if node.edge])
        return pending or self.checkers.agreed([node.replica for node in members], collected) or self._loading(members)

    def _loading(self, nodes: list[SimNode]) -> str:
        """Return "" unless a node still loads a bucket. `agreed` sees only the buckets that have been written to."""
        for node in nodes:
            for bucket in self.plan.buckets:
                if node.replica.access(bucket) == LOADING and node.replica.may_write(bucket):
                    return f"{bucket} is loading at {node.name}"
        return ""

    def _unready(self, nodes: list[SimNode]) -> str:
        """Return "" if all these nodes accept writes and wait for nothing, else one that does not."""
        for node in nodes:
            if node.state() == SUPERSEDED:  # by a clone that is gone now, so the operator restarts the node
                if not self.state_losses:
                    raise Violation(f"superseded: {node.name} was superseded although it had no clone")
                self.world.note(node.name, "started again, as it was superseded")
                node.kill()
                node.boot()
            if not node.writable():
                return f"{node.name} is {node.state()}"
            if not node.edge and node.member.eviction.proposed_victim():
                return f"{node.name} has proposed an eviction"
        return ""

    def _replace_holders(self, members: list[SimNode]) -> str:
        """Return "" if every bucket has a holder that can serve it. Otherwise act as the operator, and say why."""
        if (last := self.placer.corrupt_last_holder(members)) is not None:
            self.world.count("last holder replaced")
            self.replace_disk(last, SimDisk(self.world.rng))
            return f"{last.name} had the only copy of a corrupt row"
        return self.placer.orphaned(members)

    def leftovers(self) -> str:
        """Return "" if the cluster has converged and forgotten all ended actors and edge nodes, else what remains."""
        if pending := self.settled():
            return pending
        members = self.members()
        for server in (node for node in members if self.plan.edges and not node.edge):
            if gone := server.member.edges.leases.table.keys() - {node.identity for node in members}:
                return f"{server.name} still has leases for {sorted(gone)}"
        replicas = [node.replica for node in members]
        running = {node.actor_id(own) for node in replicas if (own := node.own_index()) is not None}
        for node in replicas if self.plan.retire_after else ():
            for bucket in node.buckets():
                if left := not_shrunk(node, bucket, self.checkers, running, self.plan.retire_after):
                    return left
        return ""

    def idle_frames(self, time: float) -> int:
        """Return how many messages an idle cluster may send in `time` seconds: heartbeats, direct and forwarded."""
        links = len(self.network.links)
        return int(links * (time / HEARTBEAT + 1) * 4)

    def finish(self) -> None:
        """Run the final checks."""
        self.checkers.stock.acknowledge()
        self.sessions.check_positions(self.members())
        self.extended.sweeps.check_mirrors()
        self.extended.renewals.check(self._may_lose_renewal)
        lost = self.checkers.finish([node.replica for node in self.members()])
        self.world.counters["events lost with their disk"] += lost
        self.world.counters["tokens waited for"] += len(self.sessions.tokens)

    def _may_lose_renewal(self, bucket: str, renewal: Renewal, removal: Removal) -> bool:
        """Return whether the two nodes had reason not to wait for each other, or the renewal went with a disk."""
        actor, seq = renewal.event
        is_lost = all(node.replica.clock(bucket).get(actor, 0) < seq for node in self.members())
        is_evicted = not self.evicted.isdisjoint((renewal.node.identity, removal.node.identity))
        is_unleased = renewal.node.edge and removal.leased.get(renewal.node.identity, removal.at) >= removal.at
        return is_lost or is_evicted or is_unleased or bool(self.state_losses)

    def close(self) -> None:
        """Stop all nodes."""
        for node in self.nodes.values():
            node.drop()
