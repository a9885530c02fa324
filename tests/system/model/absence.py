"""Failure detection: when each member was last heard from, and when silence justifies an eviction.

Times come from the world's monotonic clock. None of this state is durable.
"""

from __future__ import annotations

from .members import MEMBER, counted

AFTER = 120  # how long a member must be silent before it is voted out
GAP = AFTER // 5  # how long a node may be partitioned or paused before it restarts its silence timers


class AbsenceTracking:
    """The part of a node that tracks which members are silent."""

    def reset_silence_timers(self):
        self.heard_at = {}  # member -> when it was last heard from, directly or through a relay
        self.latest_heartbeat = {}  # member -> (incarnation, number) of its latest heartbeat, by any route
        self.heartbeats_sent = 0  # in this incarnation
        self.listening_since = self.ticked_at = self.majority_reached_at = self.world.now

    def mark_heard(self, name):
        self.heard_at[name] = self.world.now

    def next_heartbeat_number(self):
        self.heartbeats_sent += 1
        return self.heartbeats_sent

    def note_heartbeat(self, heartbeat):
        """RULE: a relayed heartbeat is a sign of life only if it is newer than any seen from that member."""
        if (heartbeat.start, heartbeat.number) > self.latest_heartbeat.get(heartbeat.author, (0, 0)):
            self.latest_heartbeat[heartbeat.author] = (heartbeat.start, heartbeat.number)
            self.mark_heard(heartbeat.author)

    def tick(self, linked):
        """Run one turn of the node's event loop. `linked` names the reachable nodes."""
        now, reached = self.world.now, [name for name in linked if self.members.get(name, (0, 0))[1] == MEMBER]
        paused, self.ticked_at = now - self.ticked_at > GAP, now
        if 2 * (len(reached) + 1) > len(counted(self.members)):
            self.majority_reached_at = now
        if paused or now - self.majority_reached_at > GAP:
            # RULE: silence counts only while this node listens, so a pause or a partition restarts the timers
            self.listening_since = now
        for name in linked:
            self.mark_heard(name)

    def is_absent(self, name):
        """RULE: a member is absent only if this node listened for the whole period, and has not just been paused."""
        if not self.rules.listens_before_it_judges:
            return self.world.now - self.heard_at.get(name, 0) >= AFTER
        since = max(self.listening_since, self.heard_at.get(name, 0))
        return self.world.now - since >= AFTER and self.world.now - self.ticked_at <= GAP

    def propose_absent(self):
        """Propose to evict the first member that has been silent for long enough."""
        others = [name for name, (_, rank) in sorted(self.members.items()) if rank == MEMBER and name != self.name]
        missed = [name for name in others if self.is_absent(name)]  # joiners expire at their sponsors
        if missed and self.proposal(self.name) is None:
            self.propose(missed[0], absent=AFTER)

    def withdraw_if_heard(self):
        """RULE: an eviction for absence is withdrawn if the victim is heard from before the votes are counted."""
        ballot = self.proposal(self.name)
        if ballot is not None and ballot.absent and not self.is_absent(ballot.victim):
            self.put_ballot(None)
