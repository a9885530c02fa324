"""Computes a record from the edits of all systems.  One node at a time does this, so nodes never fight over a field."""

from __future__ import annotations

import logging
import time
from typing import Any

from crdtsync.hub import state
from crdtsync.hub.commit.work import Record, Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.edits.edit import ACCUMULATING, BLANK, EXISTS, INITIAL, NEVER, TICK, TIME, VALUE, Edit, next_edit
from crdtsync.hub.edits.link import UNKNOWN, Link
from crdtsync.hub.mapping.mapper import Fields
from crdtsync.hub.mapping.validation import Invalid, threshold
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.merge.conflicts import Conflicts
from crdtsync.hub.merge.merged import Merged, next_version
from crdtsync.hub.merge.policies import RESOLUTION, Candidate, disagree, policy_of
from crdtsync.hub.spec import STORE, Field

log = logging.getLogger("crdtsync.hub")

DEFAULT = Field()

Source = tuple[str, str, dict[str, Edit]]  # system, link, its edits


def candidates_of(merged: Merged, sources: list[Source], name: str) -> list[Candidate]:
    """The edits that compete for a field, oldest first.  Of equal times, the earlier source comes last."""
    found = [Candidate(system, link, *edits[name]) for system, link, edits in reversed(sources) if name in edits]
    if name in merged.decisions:
        edit, system, replaced = merged.decisions[name]
        found = [one for one in found if one.time > replaced.get(one.link, NEVER)]
        found.append(Candidate(system, RESOLUTION, *edit))
    if merged.deleted_at > NEVER and name != EXISTS:
        found = [one for one in found if one.time > merged.deleted_at]
    if len(found) > 1:
        found = sorted([one for one in found if one.time != BLANK] or found[-1:], key=lambda one: one.time)
    return found


class Merger:
    """Merges the records of one entity."""

    def __init__(self, fields: Fields, routes: list[Route], links: dict[str, list[Any]], conflicts: Conflicts) -> None:
        """`routes` are those that read the entity's records, the one with the preferred initial values first.

        `links` are all that it has ever had; see `state.LINKS`.
        """
        self.fields, self._routes, self._conflicts = fields, routes, conflicts
        self._specs = fields.entity.fields
        self._policies = {name: policy_of(spec) for name, spec in self._specs.items()}
        self._default = policy_of(DEFAULT)
        self._limits = {n: threshold(f.review_above) for n, f in self._specs.items() if f.review_above is not None}
        # Fields whose only edit is not simply their value.
        self._computed = {n for n, f in self._specs.items() if f.merge not in ("lww", "rank") or n in self._limits}
        # An edit of a field that its flow no longer reads stays, or the field would go back to an older value.  But
        # where it could win against every later edit, it has to go.
        lasting = {n for n, f in self._specs.items() if f.merge not in ("lww", "manual", *ACCUMULATING)}
        self._links = [(r.links, r.flow.system, r.flow.link, {n for n in lasting if not _reads(r, n)}) for r in routes]
        current = {route.links for route in routes}
        self._links += [(at, link[0], link[1], lasting) for at, link in links.items() if link[2] and at not in current]
        self._uncounted = {n for n in fields.ledgers if not any(_counts(route, n) for route in routes)}

    def sources(self, work: Work, record: Record) -> list[Source]:
        found: list[Source] = []
        for prefix, system, name, unread in self._links:
            edits = work.link(record, prefix).edits
            found.append((system, name, {n: edit for n, edit in edits.items() if n not in unread} if unread else edits))
        found.append((STORE, STORE, record.merged.store_edits))
        return found

    def merge(self, work: Work, record: Record) -> None:
        """Bring the merged state and the stored map up to date."""
        merged, handle = record.merged, work.state.bucket.map(record.name)
        stored: dict[str, Any] = handle.value
        if merged.erased:
            record.delete = bool(stored)
            return
        before, existed = dict(merged.values), merged.exists
        sources = self.sources(work, record)
        if stored != before:
            stored = {name: _comparable(value) for name, value in stored.items()}
            self._note_store_edits(record, sources, stored)
        for route in self._routes:
            mark = record.links[route.links].unmerged
            if mark and mark != merged.inputs.get(route.flow.link):
                merged.inputs[route.flow.link], record.merged_changed, record.edited = mark, True, None
                record.traces = (*record.links[route.links].traces, *record.traces)
        if record.edited is None or EXISTS in record.edited:
            self._merge_existence(record, sources)
        if merged.exists:
            names = record.edited if existed and record.edited is not None else {n for s in sources for n in s[2]}
            self._merge_fields(record, sources, names)
            for name in self.fields.ledgers:
                self._merge_ledger(work, record, name, candidates_of(merged, sources, name), stored.get(name, UNKNOWN))
            ledgers = self.fields.ledgers
            present = dict.fromkeys(merged.store_edits) | stored if merged.store_edits else stored  # removed is null
            record.updates |= {
                n: v for n, v in merged.values.items() if n not in ledgers and present.get(n, UNKNOWN) != v
            }
        else:
            record.delete = existed or any(name not in self.fields.ledgers for name in stored)
        if merged.mirrored and record.dirty.keys() >= record.links.keys():  # its link is stored in full now
            merged.mirrored, record.merged_changed = None, True
        if merged.values != before or merged.exists != existed:
            publish(record)

    def _note_store_edits(self, record: Record, sources: list[Source], stored: dict[str, Any]) -> None:
        """Where the map differs from what the hub wrote, a service has edited it."""
        merged, ledgers, when = record.merged, self.fields.ledgers, record.stored_at or time.time()
        changes = {name: value for name, value in stored.items() if name and name not in ledgers}
        if not changes:
            kept = ledgers if stored else ()  # a movement may have followed the deletion
            gone = merged.exists and any(value is not None and n not in kept for n, value in merged.values.items())
            changes = {EXISTS: False} if gone else {}
        else:
            changes |= {name: None for name in merged.values if name not in stored and name not in ledgers}
            changes = {name: value for name, value in changes.items() if merged.values.get(name) != value}
            changes = self._accepted(record, changes) | ({} if merged.exists else {EXISTS: True})
        for name, value in changes.items():
            old = merged.values.get(name)
            if name != EXISTS and value is not None and self._explained(merged, sources, name, value):
                record.touch([name])
            elif name == EXISTS or value != old:
                seen = max(merged.winners[name][1] if name in merged.winners else NEVER, merged.deleted_at)
                policy = self._specs.get(name, DEFAULT).merge
                merged.store_edits[name] = next_edit(policy, merged.store_edits.get(name), old, value, when, seen)
                record.touch([name])
                record.merged_changed, record.time = True, max(record.time, when)

    def _explained(self, merged: Merged, sources: list[Source], name: str, value: Any) -> bool:
        """Whether a value is the merge of the systems' edits: then another hub wrote it, during a partition."""
        try:
            return bool(self._policies.get(name, self._default)(candidates_of(merged, sources, name)).value == value)
        except Exception:
            return False

    def _accepted(self, record: Record, changes: dict[str, Any]) -> dict[str, Any]:
        """A service's values in the fields' types.  One that does not fit is logged and overwritten."""
        accepted: dict[str, Any] = {}
        for name, value in changes.items():
            try:
                accepted |= self.fields.seal(record.key, self.fields.convert(self.fields.unseal({name: value})))
            except (Invalid, ValueError) as error:
                log.warning("%s: the hub ignores a write through the API: %s", record.name, error)
                if name in self.fields.personal:
                    record.updates[name] = None  # it must not stay in clear text
        return accepted

    def _merge_existence(self, record: Record, sources: list[Source]) -> None:
        merged, candidates = record.merged, candidates_of(record.merged, sources, EXISTS)
        last = candidates[-1] if candidates else None
        if last is None or (last.value and last.time <= merged.deleted_at):
            return
        if last.value:
            merged.exists = True
        elif merged.exists or last.time > merged.deleted_at:
            for name in list(merged.conflicts):
                self._conflicts.close(record, name, "lapsed", None, reason="The record was deleted.")
            merged.exists, merged.deleted_at = False, last.time
            merged.values, merged.winners, merged.conflicts, merged.decisions = {}, {}, {}, {}
            for name in merged.store_edits.keys() - {EXISTS}:
                del merged.store_edits[name]
        _set_winner(record, EXISTS, last)

    def _merge_fields(self, record: Record, sources: list[Source], names: set[str]) -> None:
        merged, editors = record.merged, [source for source in sources if source[2]]
        alone = len(editors) == 1 and merged.deleted_at == NEVER and not (merged.conflicts or merged.decisions)
        system, _, edits = editors[0] if alone else ("", "", {})
        for name in names:
            if name == EXISTS or name in self.fields.ledgers:
                continue
            if name in edits and name not in self._computed:  # the common case, which has nothing to decide
                edit = edits[name]
                record.merged_changed |= merged.winners.get(name) != (entry := [system, edit[TIME]])
                merged.values[name], merged.winners[name] = edit[VALUE], entry
            elif candidates := candidates_of(merged, sources, name):
                winner = self._decide(record, name, self._specs.get(name, DEFAULT), candidates)
                if winner is not None:
                    if merged.values.get(name, UNKNOWN) != winner.value:
                        merged.values[name] = winner.value
                    _set_winner(record, name, winner)

    def _decide(self, record: Record, name: str, spec: Field, candidates: list[Candidate]) -> Candidate | None:
        """The winner, or None if the field has to wait for a person."""
        merged, conflicts = record.merged, self._conflicts
        try:
            winner = self._policies.get(name, self._default)(candidates)
            if ":" in spec.merge:
                winner = winner._replace(value=self.fields.converters[name](plain(winner.value)))
        except Exception as error:
            conflicts.open(record, name, spec, "error", candidates, f"The policy failed: {error!r:.300}")
            return None
        contested = len(candidates) > 1 and spec.merge not in ACCUMULATING and disagree(candidates, winner)
        if spec.merge == "manual":
            if merged.open_conflict(name) == "manual":
                since = merged.conflicts[name][2]
                contested = any(one.value != winner.value for one in candidates if one.time >= since)
            if contested and not conflicts.logged(record, name, candidates):  # as under an earlier policy
                if name not in merged.values:  # both arrived at once: publish the earlier meanwhile
                    merged.values[name] = candidates[-2].value
                    _set_winner(record, name, candidates[-2])
                conflicts.open(record, name, spec, "manual", candidates)
                return None
        present, beyond = merged.values.get(name), self._limits.get(name)
        if beyond and winner.time > INITIAL and name not in record.resolved and beyond(present, winner.value):
            published = Candidate("hub", "", merged.winners[name][1], present, None, NEVER)
            conflicts.open(record, name, spec, "review", [published, winner])
            return None
        if merged.open_conflict(name):
            conflicts.close(record, name, "lapsed", winner.value, reason="A later edit settled it.")
        elif contested and candidates[-1].link != RESOLUTION and spec.merge != "manual":
            conflicts.log(record, name, spec, candidates, winner)
        return winner

    def _merge_ledger(self, work: Work, record: Record, name: str, counts: list[Candidate], level: Any) -> None:
        """Post a system's new count, and publish the level once the ledger has had a count."""
        merged, spec = record.merged, self._specs[name]
        ledger = work.state.bucket.map(record.name).ledger(name)
        count = next((one for one in reversed(counts) if one.value is not None), None)
        counted = merged.winners.get(name)
        if counted is None and (at := ledger.counted_at) is not None:
            counted = merged.winners[name] = [STORE, at.timestamp()]
        if counted is None and level is not UNKNOWN and not ledger.exists:  # a plain value: it is the opening count
            work.state.bucket.map(record.name).remove(name)
            merged.values.pop(name, None)
            if count is None and type(level) is int:
                count = Candidate(STORE, STORE, INITIAL, level, None, NEVER)
        if counted is None and count is None and name in self._uncounted:
            count = self._opening_level(work, record, name)
        if count is not None and (counted is None or count.time > counted[1] + TICK):
            # Before the unit of work is committed, so that the level is known; a repeat changes nothing.
            count = count._replace(time=count.time if count.time > INITIAL else time.time())
            ledger.count(count.value, at=count.time)
            _set_winner(record, name, count)
            level = ledger.value
        if name not in merged.winners or type(level) is not int:
            return
        if spec.min is not None and level < spec.min:
            below = Candidate("ledger", "", INITIAL, level, None, NEVER)
            merged.values[name] = spec.min
            self._conflicts.open(record, name, spec, "negative", [below])
        else:
            merged.values[name] = level
            self._conflicts.close(record, name, "lapsed", level, reason="The level has recovered.")

    def _opening_level(self, work: Work, record: Record, name: str) -> Candidate | None:
        """Where no system counts, the first level that one reports is the opening count."""
        links: list[tuple[Route, Link]] = [(route, work.link(record, route.links)) for route in self._routes]
        for route, link in links:
            if link.known.get(name) is not None:
                return Candidate(route.flow.system, route.flow.link, INITIAL, link.known[name], None, NEVER)
        return None

    def resolve(self, work: Work, record: Record, name: str, value: Any, by: str, reason: str) -> None:
        """Settle a field with a person's value, which is typed and sealed already.  Merge the record afterwards."""
        merged, spec, now = record.merged, self._specs.get(name, DEFAULT), time.time()
        sources = self.sources(work, record)
        candidates = candidates_of(merged, sources, name)
        now = max([now, *(one.time + TICK for one in candidates)])
        if spec.merge == "ledger":
            work.state.bucket.map(record.name).ledger(name).count(value, at=now)
            merged.winners[name] = [RESOLUTION, now]
        elif spec.merge in ACCUMULATING:
            proposed = self._policies[name](candidates).value
            merged.store_edits[name] = next_edit(spec.merge, merged.store_edits.get(name), proposed, value, now, now)
        else:
            ranked = [system for system in spec.order if any(one.system == system for one in candidates)]
            replaced = {link: edits[name][0] for _, link, edits in sources if name in edits}
            merged.decisions[name] = [[now, value, None, now], ranked[0] if ranked else RESOLUTION, replaced]
        self._conflicts.close(record, name, "resolved", value, by=by, reason=reason)
        record.time, record.resolved = now, (*record.resolved, name)
        record.touch([name])


def publish(record: Record) -> None:
    """Give the merged state a new version, which flows deliver."""
    merged, now = record.merged, time.time()
    merged.version = next_version(merged.version)
    merged.time = record.time or now
    merged.correlation = record.correlation or _correlation(record) or state.unique_id()[5:]
    record.merged_changed = True


def _correlation(record: Record) -> str:
    """Of the event behind a change that another node has read."""
    newest = max(record.links.values(), key=lambda link: link.synced, default=None)
    return newest.correlation if newest and record.edited is None and newest.synced > record.merged.time else ""


def _comparable(value: Any) -> Any:
    """A stored value in the form that the hub's own rows have, in which sets and tuples are lists."""
    try:
        return plain(value)
    except (TypeError, ValueError):
        return value


def _set_winner(record: Record, name: str, winner: Candidate) -> None:
    entry = [RESOLUTION if winner.link == RESOLUTION else winner.system, winner.time]
    if record.merged.winners.get(name) != entry:
        record.merged.winners[name], record.merged_changed = entry, True


def _reads(route: Route, name: str) -> bool:
    flow = route.flow
    return name not in flow.write_only and (not flow.map or name in flow.map or bool(flow.transform))


def _counts(route: Route, name: str) -> bool:
    return route.rules.policies[name] == "ledger" and (not route.flow.map or name in route.flow.map)
