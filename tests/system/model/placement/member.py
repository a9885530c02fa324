"""One member of a cluster with partial replication. Records, copies and the dicts that hold them are never mutated."""

from __future__ import annotations

from typing import NamedTuple

from ..rows import SET, Row, covers, join, merge

JOINING, MEMBER, LEFT, EVICTED = range(4)


class Record(NamedTuple):
    """A member record. A merge keeps the greater one."""

    epoch: int
    rank: int
    start: int
    serial: int
    wanted: tuple
    ready: tuple
    drops: int


class Copy(NamedTuple):
    """One node's copy of a bucket. `stale` marks it for replacement by a full resync."""

    clock: dict
    rows: dict
    floor: dict
    stale: bool = False


EMPTY = Copy({}, {}, {})


def names(*groups):
    return tuple(sorted(set().union(*groups)))


class Member:
    """`state` is member, leaving, left, joining (has a sponsor) or over (needs one)."""

    def __init__(self, name, world, members):
        self.name, self.world, self.rules = name, world, world.rules
        self.members, self.copies, self.start = members, {}, 0
        self.backup = None
        self.sync()
        self.restart()

    @property
    def record(self):
        return self.members[self.name]

    @property
    def active(self):
        return self.state in ("member", "leaving")

    def holds(self, bucket):
        return self.state == "member" and bucket in self.record.wanted and bucket in self.record.ready

    def copy(self, bucket):
        return self.copies.get(bucket, EMPTY)

    def others(self):
        return {n: r for n, r in self.members.items() if n != self.name and r.rank == MEMBER}

    # ---- durability

    def sync(self):
        self.disk = (self.members, self.copies)
        self.world.synced(self)

    def restart(self):
        self.members, self.copies = self.disk
        self.start, self.actor = self.world.mint(), self.world.mint()
        self.state = {MEMBER: "member", LEFT: "left"}.get(self.record.rank, "over")
        self.announced = {}  # (bucket, node) -> its durable vector, once covered here
        self.copied = set()  # loading buckets that have been pulled
        self.owed = {}  # bucket being given up -> the vector that another holder must have
        self.leavers, self.handed_over, self.sponsor = set(), False, None
        self.new_round()
        if self.state == "member":
            self.publish()

    def new_round(self):
        self.round, self.answers, self.confirmed = self.world.mint(), {}, set()

    def publish(self, **changes):
        """Change this node's record, durably."""
        record = self.record._replace(start=self.start, serial=self.record.serial + 1, **changes)
        self.members = {**self.members, self.name: record}
        self.sync()
        self.note_owed()

    def note_owed(self):
        """RULE: a node owes what it had when it stopped writing and confirming. What comes later, the sender owes."""
        going = [b for b in self.record.ready if self.state == "leaving" or b not in self.record.wanted]
        self.owed = {b: self.owed.get(b, self.copy(b).clock) for b in going}
        self.new_round()

    # ---- member lists, heartbeats and garbage collection

    def learn(self, members):
        """RULE: lists are complete, so a node that stops waiting for a holder knows who is loading from it."""
        merged = dict(self.members)
        for node, record in members.items():
            known = merged.get(node)
            if node != self.name and (known is None or known < record):
                merged[node] = record
                if known and lineage(known, self.rules) != lineage(record, self.rules):
                    self.announced = {key: clock for key, clock in self.announced.items() if key[1] != node}
        self.members = merged
        theirs = members.get(self.name)
        if theirs is None or theirs[:2] <= self.record[:2]:
            return
        if self.state == "leaving" and theirs[:3] == (self.record.epoch, LEFT, self.start):
            self.members, self.state = {**merged, self.name: theirs}, "left"
            self.sync()
        else:
            self.require_resync(theirs.epoch)

    def require_resync(self, epoch):
        self.members = {**self.members, self.name: self.record._replace(epoch=epoch, rank=EVICTED)}
        self.sync()
        self.restart()

    def accepts(self, sender, members):
        """Merge the list of a message, and return whether its sender is still a member in that epoch."""
        if self.active:
            self.learn(members)
        return self.active and self.members[sender][:2] == (members[sender].epoch, MEMBER)

    def heartbeat(self):
        """RULE: only complete copies are announced, so a loader holds back garbage collection."""
        return self.name, self.members, {b: self.disk[1].get(b, EMPTY).clock for b in self.record.ready}

    def on_heartbeat(self, sender, members, synced):
        # RULE: vectors from before a drop never count, because the bucket may come back from a holder that has less
        if self.accepts(sender, members) and lineage(members[sender], self.rules) == lineage(
            self.members[sender], self.rules
        ):
            for bucket, clock in synced.items():
                if bucket in self.record.ready and covers(self.copy(bucket).clock, clock):
                    self.announced[bucket, sender] = join(self.announced.get((bucket, sender), {}), clock)

    def collect(self, bucket):
        """RULE: stability is over the holders, including those that are loading or dropping the bucket."""
        clocks = [self.disk[1].get(bucket, EMPTY).clock]
        for node, record in self.members.items():
            holder = bucket in record.ready or (bucket in record.wanted and self.rules.loaders_counted)
            if node != self.name and record.rank <= MEMBER and holder:
                clocks.append(self.announced.get((bucket, node), {}))
        copy = self.copy(bucket)
        for key, row in copy.rows.items():
            if row.dead() and all(covers(clock, row.ctx) for clock in clocks):
                rows = {other: kept for other, kept in copy.rows.items() if other != key}
                copy = copy._replace(rows=rows, floor=join(copy.floor, row.ctx))
                self.put(bucket, copy)
                self.world.seen["collected"] += 1

    # ---- rows

    def put(self, bucket, copy):
        self.copies = {**self.copies, bucket: copy}
        self.world.check_copy(bucket, copy)

    def write(self, bucket, key, add):
        copy = self.copy(bucket)
        dot, row = (self.actor, copy.clock.get(self.actor, 0) + 1), copy.rows.get(key, Row(SET, {}, {}))
        self.world.wrote(self, bucket, dot, add, row.body)
        rows = {**copy.rows, key: row.touched(*dot, {dot: None} if add else {})}
        self.put(bucket, copy._replace(clock=join(copy.clock, dict([dot])), rows=rows))

    def apply(self, bucket, theirs):
        """Join a peer's copy. Return False if it is too old, or None if this node is behind its GC horizon."""
        mine = self.copy(bucket)
        if mine.stale or not mine.clock:
            self.world.rescued(bucket, mine.clock, theirs.clock)
            self.announced = {key: clock for key, clock in self.announced.items() if key[0] != bucket}
            self.put(bucket, theirs)
            return True
        if not covers(mine.clock, theirs.floor):
            self.world.behind(self, bucket)
            return None
        if not covers(theirs.clock, mine.floor):
            return False
        rows = dict(mine.rows)
        for key, row in theirs.rows.items():
            rows[key] = merge(key, rows.get(key), row, mine.clock) or rows.get(key)
        rows = {key: row for key, row in rows.items() if row is not None}
        self.put(bucket, Copy(join(mine.clock, theirs.clock), rows, join(mine.floor, theirs.floor)))
        return True

    def on_push(self, sender, members, bucket, theirs):
        ready = self.active and bucket in self.record.ready and theirs.clock
        known = self.members.get(sender)
        if ready and known and known[:2] == (members[sender].epoch, MEMBER) and self.apply(bucket, theirs) is None:
            self.require_resync(self.record.epoch)

    def load(self, bucket, theirs):
        """Take a holder's copy of a bucket that is not ready. Return whether that worked."""
        if not theirs.clock:
            self.keep(bucket)
            return True
        applied = self.apply(bucket, theirs)
        if not applied:  # RULE: of two copies that cannot be merged, the one that is ready wins
            self.mark(bucket)
        return bool(applied)

    def keep(self, bucket):
        """RULE: a full resync keeps a bucket that no other member can supply."""
        if self.copy(bucket).stale:
            self.put(bucket, self.copy(bucket)._replace(stale=False) if self.rules.keep_sole_copy else EMPTY)

    def mark(self, bucket):
        self.copies, self.actor = {**self.copies, bucket: self.copy(bucket)._replace(stale=True)}, self.world.mint()

    # ---- queries: what a loader, a dropper and a leaver ask of other members

    def query(self):
        return self.name, self.members, self.round, self.owed

    def on_query(self, sender, members, number, owed):
        """Return the reply. RULE: the sender's record, and what is confirmed, are on disk first."""
        if self.handed_over or not self.accepts(sender, members):
            return None  # RULE: the request to leave carried this node's last list, so it serves no new loader
        if any(bucket in members[sender].wanted for bucket in owed):
            self.leavers.add((sender, members[sender].start))
        self.sync()
        # RULE: a node that is giving a bucket up confirms nothing, or the last two holders could rely on each other
        stays = self.holds if self.rules.confirmer_stays else self.record.ready.__contains__
        confirmed = {b for b, clock in owed.items() if stays(b) and covers(self.copy(b).clock, clock)}
        return self.name, self.members, number, {b for b, copy in self.copies.items() if copy.clock}, confirmed

    def on_reply(self, sender, members, number, buckets, confirmed):
        if self.accepts(sender, members) and number == self.round:
            self.answers[sender] = members[sender], buckets
            self.confirmed |= confirmed

    def valid_answers(self):
        """RULE: an answer lapses when its author's record changes. A bucket may have moved there meanwhile."""
        current = self.others()
        return {
            node: answer for node, answer in self.answers.items()
            if node in current and (answer[0] == current[node] or not self.rules.answers_expire)
        }  # fmt: skip

    # ---- acquiring

    def loading(self):
        return [bucket for bucket in self.record.wanted if bucket not in self.record.ready]

    def sources(self, bucket):
        """RULE: pull only from a holder that has answered, so that its later heartbeats carry this node's record."""
        if not self.rules.source_lists_loader:
            return [node for node, record in self.others().items() if bucket in record.ready]
        return [node for node, (record, _) in self.valid_answers().items() if bucket in record.ready]

    def on_pulled(self, token, bucket, theirs):
        awaited = self.active and token == self.round and bucket in self.loading() and bucket not in self.copied
        if awaited and self.load(bucket, theirs):
            self.copied.add(bucket)

    def finish_loading(self, bucket):
        if bucket not in self.copied:
            answers = self.valid_answers()
            # RULE: only when every member has answered does a node conclude that there is no holder. Two first holders
            # that did not know of each other would each collect tombstones that the other has not seen.
            if self.sources(bucket) or (self.rules.everyone_answers and len(answers) < len(self.others())):
                return
            if not self.copy(bucket).clock and any(bucket in buckets for _, buckets in answers.values()):
                return  # a member that is resyncing has the only copy, and is about to keep it
            self.keep(bucket)
        self.copied.discard(bucket)
        self.publish(ready=names(self.record.ready, [bucket]))
        self.world.loaded(self, bucket)

    # ---- dropping and leaving

    def set_buckets(self, wanted):
        """Return False, changing nothing, if a bucket to be removed is still loading and has local rows."""
        aborted = [bucket for bucket in self.loading() if bucket not in wanted]
        if any(self.copy(bucket).clock for bucket in aborted):
            return False
        self.copied.difference_update(aborted)
        self.publish(wanted=names(wanted))
        return True

    def released(self, bucket):
        """RULE: a copy is given up only when a holder that stays has on disk all that this node owes."""
        return bucket in self.confirmed or not self.owed[bucket] or not self.rules.handover

    def finish_dropping(self, bucket):
        if self.released(bucket):
            self.delete(bucket)
        elif not any(
            bucket in record.wanted or (bucket in record.ready and node < self.name)
            for node, record in self.others().items()
        ):  # RULE: if the last holders all drop a bucket, the least name keeps it
            self.publish(wanted=names(self.record.wanted, [bucket]))
            self.world.seen["kept"] += 1

    def delete(self, bucket):
        """Delete a copy and change the record, atomically."""
        self.copies = {other: copy for other, copy in self.copies.items() if other != bucket}
        self.announced = {key: clock for key, clock in self.announced.items() if key[0] != bucket}
        if self.rules.actor_per_drop:  # RULE: the bucket may come back without this actor's last events
            self.actor = self.world.mint()
        self.publish(ready=names(set(self.record.ready) - {bucket}), drops=self.record.drops + 1)
        self.world.seen["drops"] += 1

    def leave(self):
        if self.others() and not any(self.copy(bucket).clock for bucket in self.loading()):
            self.state = "leaving"
            self.note_owed()

    def finish_leaving(self):
        """Return the request to leave, once every bucket is handed over."""
        waiting = [bucket for bucket in self.owed if not self.released(bucket)]
        if not waiting:
            self.handed_over = True
            return self.name, self.members
        staying = [r for n, r in self.others().items() if n < self.name or (n, r.start) not in self.leavers]
        if any(all(bucket not in record.wanted for record in staying) for bucket in waiting):
            self.state = "member"  # RULE: if the last holders all leave, the least name stays
            self.note_owed()
        return None

    def on_bye(self, sender, members):
        if self.accepts(sender, members) and self.state == "member" and self.members[sender] == members[sender]:
            self.members = {**self.members, sender: members[sender]._replace(rank=LEFT)}
            self.sync()
            self.world.left(sender, members[sender])

    # ---- joining and full resync

    def join_through(self, sponsor):
        """RULE: the sponsor supplies what both hold. The joiner loads the rest once it is a member."""
        wanted = names(self.record.wanted, (b for b, copy in self.copies.items() if copy.clock))
        epoch = max(self.record.epoch, sponsor.members.get(self.name, self.record).epoch) + 1
        ready = names(filter(sponsor.holds, wanted))
        record = Record(epoch, JOINING, self.start, 0, wanted, ready, self.record.drops)
        sponsor.learn({self.name: record})
        sponsor.sync()
        if self.record.rank != JOINING:
            for bucket in self.copies:
                self.mark(bucket)
        self.members = {**self.members, self.name: record}
        self.learn(sponsor.members)
        self.state, self.sponsor, self.copied = "joining", sponsor, set()
        self.sync()

    def join_step(self):
        sponsor, record = self.sponsor, self.record
        pending = [bucket for bucket in record.ready if bucket not in self.copied]
        if not sponsor.active or sponsor.members.get(self.name) != record or set(pending) - set(sponsor.record.ready):
            self.state = "over"
        elif pending:
            sponsor.sync()
            if self.load(pending[0], sponsor.copy(pending[0])):
                self.copied.add(pending[0])
        else:
            self.members, self.state = {**self.members, self.name: record._replace(rank=MEMBER)}, "member"
            self.copied = set()
            self.publish()
            sponsor.learn({self.name: self.record})
            sponsor.sync()
            self.world.seen["joins"] += 1


def lineage(record, rules):
    """Return what must be equal for an announced vector to remain valid."""
    return record.epoch, record.start, record.drops if rules.fence_drops else 0
