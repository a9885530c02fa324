"""Who the replica is: its cluster, the actor of this start, its start number, and the members it knows."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from crdtsync.datatypes.features import SUPPORTED, Gaps
from crdtsync.errors import MembershipMisuse
from crdtsync.membership.records import MemberRecord, Members, join_members, missing_features
from crdtsync.storage.actors import PRIVATE
from crdtsync.storage.features import MemberFeatures
from crdtsync.storage.feed.writers import Writers
from crdtsync.storage.recovery import Recovery
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload

NAMED_CLOCKS = 4  # the actors of this many full clocks can have a node name


class Membership(Recovery):
    """The part of a store that knows who it is."""

    features = SUPPORTED  # what this node advertises
    gaps: Gaps | None = None  # what other members and joiners lack of them; None: nothing
    writers: Writers
    _member_features: MemberFeatures

    def read_side_files(self) -> None:
        """Load what is kept beside the journal; after recovery."""
        self.writers = Writers(self.disk, self.counters, NAMED_CLOCKS * self.config.actors_per_part_max)
        self._member_features = MemberFeatures(self.disk, self.counters, self.node)
        members = self._member_features.restore(self.member_records)
        self._set_members(members, self._gaps_of(members))

    def save_side_files(self) -> None:
        """Write what a full disk has kept from being written."""
        self.writers.save()
        self._member_features.save(self.member_records)

    def cluster(self) -> int:
        """Id of the cluster; 0: never published."""
        return self.cluster_id

    def publish(self, cluster: int) -> None:
        """Belong to a cluster from now on, durably: from here on peers may see what is written.

        Raises MembershipMisuse for a store of another cluster, unless `new_cluster` is set.
        """
        self.check_usable()
        with self.lock, self.counting():
            if cluster == self.cluster_id:
                return
            found = self.cluster_id != 0
            if found and not self.config.new_cluster:
                raise MembershipMisuse(
                    "The store belongs to another cluster.", hint="Set new_cluster to found a new one."
                )
            private, wrote = self.actors.ids[PRIVATE], any(PRIVATE in b.clock for b in self.numbered.values())
            while not private and wrote:
                candidate = self.random.getrandbits(64)
                private = 0 if candidate in self.actors.index else candidate

            def take_in() -> None:
                self.set_published(cluster, private, found)
                self._own = None  # what is written from now on belongs to this start alone

            self.record(payload(record_types.PUBLISH, cluster, private, found), take_in)
        self.flush()

    def raise_start(self, start: int) -> None:
        """This start counts as later than `start`, durably: an old copy of the directory came back."""
        self.check_usable()
        with self.lock, self.counting():

            def take_in() -> None:
                self.start, self._meta_dirty = start + 1, True

            if start >= self.start:
                self.record(payload(record_types.START, start + 1), take_in)
        self.flush()

    def actor(self) -> int:
        """Id that this start writes under; 0: nothing written since the start, or not published."""
        own = self._own  # read once: a rescue replay changes it in a thread of its own
        return 0 if own is None else self.actors.ids[own]

    def new_actor(self) -> None:
        """Never write again under this start's actor."""
        with self.lock:
            self._own = None

    def _settle_writer(self, index: int) -> None:
        super()._settle_writer(index)
        if index != PRIVATE:  # before the first write: after a crash nobody else could name this actor
            self.writers.add({self.actors.ids[index]: self.node})

    def node_of(self, actor_id: int) -> str | None:
        """Name of the node that wrote under an actor id, or None if that is not known here.  Takes no lock.

        Names arrive before the rows of their actor.  They are missing for rows from a backup, and can be missing or
        late for rows that a version without features wrote or relayed.
        """
        if actor_id in (0, self.actors.ids[PRIVATE]):
            return self.node
        return self.writers.names.get(actor_id)

    def name_actors(self, names: Mapping[int, str]) -> None:
        """Record which nodes wrote under these actor ids."""
        self.writers.add(names)

    def members(self) -> Members:
        """Member records by node name; not to be changed: news makes another list."""
        return self.member_records

    def put_members(self, records: Iterable[MemberRecord]) -> bool:
        """Join records by version; True if anything changed.  Raises DiskFull, JournalFailed."""
        self.check_usable()
        records = tuple(records)
        # Before the journal, or a crash would leave records without features; and outside the lock, as it syncs.
        self._member_features.save(join_members(self.member_records, records))
        with self.lock, self.counting():
            joined = join_members(self.member_records, records)
            gaps = self._gaps_of(joined)
            news = [record for name, record in joined.items() if self.member_records.get(name) != record]

            def take_in() -> None:
                self._set_members(joined, gaps)
                self._meta_dirty = True

            if news:
                self.record(payload(record_types.MEMBERS, record_types.members_flat(news)), take_in)
            return bool(news)

    def _gaps_of(self, members: Members) -> Gaps | None:
        missing = missing_features(members.values(), self.features, self.node)
        return Gaps(missing) if missing else None

    def _set_members(self, members: Members, gaps: Gaps | None) -> None:
        self.member_records, self.gaps = members, gaps
        self.writer.guard = None if gaps is None else gaps.guard
