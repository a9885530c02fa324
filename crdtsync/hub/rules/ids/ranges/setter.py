"""Keeps the sequences of one database in their ranges."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.reach import always_reaches
from crdtsync.hub.connectors.sequences import HasSequences, Position
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.rules.ids.ranges.allotter import allot, sites_of, unused_spare
from crdtsync.hub.rules.ids.ranges.claims import Claims
from crdtsync.hub.rules.ids.ranges.counters import Counter, counters_of, has_ranges, table_flows
from crdtsync.hub.rules.ids.ranges.division import MOVE_AT, WARN_AT, Claim, Division, Span
from crdtsync.hub.spec import Flow, HubConfig

log = logging.getLogger("crdtsync.hub")

GAUGES_MAX = 5  # of one system: its fullest ranges

_claiming = threading.RLock()  # between nodes, the system with the later name gives way afterwards


class Setting(NamedTuple):
    """What a look has found about one sequence."""

    span: Span | None = None
    last: int | None = None  # where it has to be put
    warning: str = ""
    gauge: Gauge | None = None


def ranged_flows(config: HubConfig, system: str) -> list[Flow]:
    return [flow for flow in table_flows(config, system) if has_ranges(config, flow)]


def source_of(config: HubConfig) -> str:
    """The system whose sequences stay where they are: the first that is read, and is modelled on no other."""
    flows = [flow for flow in config.flows if flow.inbound and has_ranges(config, flow)]
    copies = {flow.system for flow in flows if flow.table_like}
    return min((flow.system for flow in flows), key=lambda system: system in copies, default="")


class Survey:
    """The sequences of one database.  It reads the catalogue only when that has changed."""

    def __init__(
        self, config: HubConfig, flows: list[Flow], catalogue: Catalogue, *, of_interleaved: bool = False
    ) -> None:
        """It has either the sequences of interleaved ids, or all the others."""
        assert isinstance(catalogue, HasSequences)
        self._of_interleaved = of_interleaved
        self._config, self._flows, self._catalogue = config, flows, catalogue
        self.sequences = catalogue.sequences()
        self._counters: list[Counter] = []
        self._names: set[str] = set()
        self._version = ""
        self.readings = 0  # of the catalogue

    def forget(self) -> None:
        """Have the next thorough look read the catalogue, since a GRANT need not change its version."""
        self._version = ""

    def look(self, *, is_thorough: bool) -> list[tuple[Counter, Position]]:
        """Unless it `is_thorough`, it notices of a migration only the new sequences."""
        positions = self.sequences.positions(is_thorough=is_thorough)
        if (is_thorough and positions) or positions.keys() != self._names:
            version = self._catalogue.schema_version()
            if not version or version != self._version or positions.keys() != self._names:
                found = counters_of(self._config, self._flows, self._catalogue, self.sequences)
                self._counters = [each for each in found if bool(each.interleaved) == self._of_interleaved]
                self.readings += 1
            self._names, self._version = set(positions), version
        return [(each, positions[each.sequence.name]) for each in self._counters if each.sequence.name in positions]


class Setter:
    def __init__(
        self, config: HubConfig, claims: Claims, system: str, catalogue: Catalogue, look_at: Callable[[str], object]
    ) -> None:
        """`look_at` has another system store its claims.  It is called for the source, before a first range."""
        self._config, self._claims, self._system, self._look_at = config, claims, system, look_at
        self.survey = Survey(config, ranged_flows(config, system), catalogue)
        self._source = source_of(config)
        self._sites = sites_of(config, system) if system == self._source else []
        self._seen: dict[str, tuple[Position, str]] = {}  # by sequence, with the warning about it
        self._gauges: dict[str, Gauge | None] = {}  # by sequence

    def keep(self, *, is_thorough: bool) -> list[str]:
        """Set the sequences that need it.  Returns the warnings.  Raises Unavailable and Busy."""
        readings = self.survey.readings
        found = self.survey.look(is_thorough=is_thorough)
        seen = self._seen if self.survey.readings == readings else {}
        due = [(counter, at) for counter, at in found if seen.get(counter.sequence.name, (None,))[0] != at]
        settings = self.settings(due)
        if self._sites and (is_thorough or self.survey.readings != readings):
            with _claiming:
                allot(self._config, self._claims, self._system, self._sites, (counter for counter, _ in found))
        if moves := [
            (each, at, setting) for (each, at), setting in zip(due, settings, strict=True) if setting.last is not None
        ]:
            self._claims.sync()
        for counter, position, setting in moves:
            assert setting.span is not None and setting.last is not None and position.last is not None
            sequence = counter.sequence
            self.survey.sequences.move(sequence, setting.last, setting.span.end)
            level = logging.INFO if sequence.name in self._seen else logging.DEBUG
            stood, goes_on = sequence.sign * position.last, sequence.sign * setting.last
            log.log(level, "%s: %s stood at %d, and goes on after %d", self._system, sequence.name, stood, goes_on)
        for (counter, position), setting in zip(due, settings, strict=True):
            # One that was moved is looked at again, even if it has strayed to the same place by then.
            place = position if setting.last is None else Position(None, "")
            self._seen[counter.sequence.name] = (place, setting.warning)
            self._gauges[counter.sequence.name] = setting.gauge
        self._seen = {counter.sequence.name: self._seen[counter.sequence.name] for counter, _ in found}
        if warnings := [warning for _, warning in self._seen.values() if warning]:
            self.survey.forget()
        return warnings

    def gauges(self) -> list[Gauge]:
        """Return those of the fullest ranges, as of the last call of `keep`."""
        self._gauges = {name: self._gauges.get(name) for name in self._seen}
        found = filter(None, self._gauges.values())
        return sorted(found, key=lambda gauge: -gauge.used / (gauge.limit or 1))[:GAUGES_MAX]

    def settings(self, found: list[tuple[Counter, Position]]) -> list[Setting]:
        """It stores the claims, and changes nothing in the database."""
        is_new = (self._system not in self._claims.of(each.labels) for each, at in found if at.last is not None)
        if self._source not in ("", self._system) and any(is_new):
            self._look_at(self._source)
        return [self._setting(counter, position) for counter, position in found]

    def _setting(self, counter: Counter, position: Position) -> Setting:
        sequence, last = counter.sequence, position.last
        grant = f"Run: GRANT ALL ON SEQUENCE {sequence.name} TO the hub's role"
        if last is None:
            return Setting(warning=f"The hub may not read {self._name(counter)}, so it has no range of ids. {grant}")
        with _claiming:
            stored = self._claims.of(counter.labels).get(self._system)
            if (claim := self._claim(counter, last)) is None:
                return Setting(warning=f"No range of ids is free for {self._name(counter)}. {_cure(counter, last)}")
            if claim != stored:
                self._claims.put(counter.labels, self._system, claim)
        span = self._division(counter).span(claim)
        wanted = self._wanted(counter, claim, span, last, position.epoch)
        with _claiming:
            reached = wanted if sequence.may_set or wanted == last else claim.reached
            after = self._moved_on(counter, replace(claim, reached=reached, epoch=position.epoch))
            if after != claim:
                self._claims.put(counter.labels, self._system, after)
        if after.base != claim.base:
            span, wanted = self._division(counter).span(after), self._aligned(counter, after.base)
        if wanted + sequence.step > span.end:
            danger = "so two databases can give one id to different rows"
            text = f"{self._name(counter)} has used up its range, {shown(counter, span)}, {danger}."
            return Setting(span, warning=f"{_capital(text)} {_cure(counter, span.end)}")
        if wanted != last and not sequence.may_set:
            text = f"{self._name(counter)} is outside its range, {shown(counter, span)}, and the hub may not set it."
            return Setting(span, warning=f"{_capital(text)} {grant}")
        warning = "".join(self._shortage(counter, after, span))
        return Setting(span, None if wanted == last else wanted, warning, self._gauge(counter, after, span))

    def _division(self, counter: Counter) -> Division:
        return Division(counter.floor, self._claims.of(counter.labels), self._config.systems)

    def _claim(self, counter: Counter, last: int) -> Claim | None:
        """The system's own, which may be new.  None if no range is free."""
        claims = self._claims.of(counter.labels)
        if (own := claims.pop(self._system, None)) is not None:
            rivals = Division(counter.floor, claims, self._config.systems).owners(own.base)
            if not rivals or self._system < rivals[0]:
                return replace(own, ceiling=counter.limit_above(own.reached).highest)
        division, floor = Division(counter.floor, claims, self._config.systems), counter.floor
        if self._system == self._source and not division.owners(floor):
            claim = Claim(floor, floor, counter.limit_above(last).highest)
            return replace(claim, reached=max(last, floor)) if last <= division.span(claim).end else claim
        reached = max((claim.reached for claim in claims.values() if claim.base == floor), default=floor)
        ceiling = division.ceiling(Claim(floor, reached, counter.limit_above(reached).highest))
        if (base := division.first_base(last, ceiling)) is None:
            return None
        return Claim(base, base, counter.limit_above(base).highest)

    def _wanted(self, counter: Counter, claim: Claim, span: Span, last: int, epoch: str) -> int:
        """Where the sequence has to stand.  Within its range the application may set it back, but a restore may not."""
        is_inside = last <= span.end and (last >= span.base or span.base == counter.floor)
        if is_inside and (last >= claim.reached or epoch == claim.epoch):
            return last
        sequences, highest = self.survey.sequences, claim.reached
        # An id at the very end was probably set by hand, unless the others have come close to it.
        for until in (span.at(MOVE_AT), span.end):
            if highest < until and (until != span.end or highest >= span.at(WARN_AT)):
                highest = sequences.highest_row(counter.sequence, counter.numbers, highest, until)
        return self._aligned(counter, highest)

    def _aligned(self, counter: Counter, number: int) -> int:
        """The next that the sequence could have reached by its own steps, or the one before its start."""
        sequence = counter.sequence
        return (
            number + (sequence.start - number) % sequence.step
            if number != counter.floor
            else sequence.start - sequence.step
        )

    def _moved_on(self, counter: Counter, claim: Claim) -> Claim:
        """A range that is nearly used up is exchanged for a free one, if that has more room than is left."""
        division = self._division(counter)
        span = division.span(claim)
        if claim.reached < span.at(MOVE_AT) or not counter.sequence.may_set:
            return claim
        free = self._next_span(counter, claim)
        if free is None or free.end - free.base <= span.end - claim.reached or span.base < free.base < span.end:
            return claim
        log.warning(
            "%s has nearly used up its range of ids, and gets %s", _capital(self._name(counter)), shown(counter, free)
        )
        return replace(claim, base=free.base, reached=free.base, former=(*claim.former, (claim.base, claim.reached)))

    def _next_span(self, counter: Counter, claim: Claim) -> Span | None:
        claims, division = self._claims.of(counter.labels), self._division(counter)
        if self._source not in claims or always_reaches(self._config, self._system, self._source):
            return division.next_span(claim)
        return division.span(spare) if (spare := unused_spare(claims, self._system)) else None

    def _shortage(self, counter: Counter, claim: Claim, span: Span) -> Iterator[str]:
        if claim.reached >= span.at(WARN_AT) and self._is_last(counter, claim, span):
            share = (claim.reached - span.base) / (span.end - span.base)
            text = f"{self._name(counter)} has used {share:.0%} of its range, {shown(counter, span)}."
            yield f"{_capital(text)} {_cure(counter, span.end)}"

    def _is_last(self, counter: Counter, claim: Claim, span: Span) -> bool:
        """Whether no range of the same size is free."""
        free = self._next_span(counter, claim) or self._division(counter).next_span(claim)
        return free is None or free.end - free.base < span.end - span.base

    def _gauge(self, counter: Counter, claim: Claim, span: Span) -> Gauge:
        """It has no remedy while the hub can move on by itself, or once `_shortage` warns."""
        needs_person = claim.reached < span.at(WARN_AT) and self._is_last(counter, claim, span)
        used, remedy = max(claim.reached - span.base, 0), _cure(counter, span.end) if needs_person else ""
        return Gauge("ids", self._system, counter.sequence.name, used, span.end - span.base, remedy)

    def _name(self, counter: Counter) -> str:
        return f"the sequence {counter.sequence.name} in {self._system}"


def shown(counter: Counter, span: Span) -> str:
    sign = counter.sequence.sign
    return f"{sign * (span.base + 1):,} to {sign * span.end:,}"


def _cure(counter: Counter, number: int) -> str:
    highest = counter.limit_above(number).highest
    causes = " and ".join([limit.cause for limit in counter.limits if limit.highest == highest][:5])
    return f"Its numbers end at {counter.sequence.sign * highest:,}. In every database, widen {causes}."


def _capital(text: str) -> str:
    return text[0].upper() + text[1:]
