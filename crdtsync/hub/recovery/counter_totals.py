"""Works out the totals that a counter may have after a gap.  They are the sides of the question in `undated.py`.

A found change may contain deliveries.  A system's side is its row, and `sum` counts everything.  Every side includes
the changes that the logs have shown since.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.store.links.edit import is_dated, moved, total
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis, Mark

UNCOUNTED = (
    "This counter has moved in a gap, and the hub cannot tell which changes each system has got from the others. "
    "Choose a system that had them all, or give the true total. A side `sum` is right if each has only its own."
)
SUM = "sum"


def found_changes(links: Mapping[str, Link], name: str, *, is_asked: bool) -> dict[str, Mark]:
    """Return by link the marks of a counter's changes that only a row has shown.

    A mark without a share is from before the field became a counter, and doubts only the time of a value.  The switch
    has kept the value that won, so such a mark matters only while its question is open.
    """
    marks = {link: each.marks[name] for link, each in links.items() if name in each.marks and name in each.edits}
    found = {link: mark for link, mark in marks.items() if mark.basis is Basis.FOUND}
    return {link: mark for link, mark in found.items() if mark.share is not None} or (found if is_asked else {})


class DoubtedCounter:
    """Compares one record's counter in the two-way systems.  The mappings are by the name of a link."""

    def __init__(
        self,
        name: str,
        routes: Mapping[str, Route],
        links: Mapping[str, Link],
        marks: Mapping[str, Mark],
        candidates: list[Candidate],
        asked: Mapping[str, Any],
    ) -> None:
        """`marks` are those of the unsettled changes.  `asked` is the open question, which stores the `notes`."""
        self._name, self._links, self._marks, self._candidates = name, links, marks, candidates
        self._systems = {link: routes[link].flow.system for link, each in links.items() if name in each.known}
        self._sum = total([one.value for one in candidates])
        self._shares = {link: each.edits[name].value if name in each.edits else 0 for link, each in links.items()}
        self._asked_shares = asked.get("shares", {link: self._shares[link] for link in self._systems})
        self.notes = {"shares": self._asked_shares}

    def sides(self) -> list[Candidate]:
        """Return the possible totals, or nothing if there is only one."""
        sides = self._sides_of_rows()
        differs = any(side.value != self._sum for side in sides if side.link in self._marks)
        is_in_doubt = differs or any(map(self._lacks_changes, self._marks))
        return [*sides, self._side(SUM, "", self._sum)] if is_in_doubt else []

    def _side(self, system: str, link: str, value: Any) -> Candidate:
        return self._candidates[-1]._replace(system=system, link=link, value=value)

    def _sides_of_rows(self) -> list[Candidate]:
        """Nothing is delivered while the question is open, so all changes since it was asked are new to the others."""
        marked = {link: mark.share for link, mark in self._marks.items() if mark.share is not None}
        earlier = self._asked_shares | marked
        logged = {link: moved(0, earlier[link], share) for link, share in self._shares.items() if link in earlier}
        sides = []
        for link, system in self._systems.items():
            of_others = [amount for other, amount in logged.items() if other != link]
            sides.append(self._side(system, link, total([self._links[link].present(self._name), *of_others])))
        return sides

    def _lacks_changes(self, link: str) -> bool:
        """Return whether others have changed the counter since the last delivery that a system has certainly got.

        Even if their changes add up to nothing, the system may have got some of them in its gap.
        """
        answers = (one.time for one in self._candidates if one.link == RESOLUTION)
        since = max([self._links[link].written.get(self._name, Written()).seen, *answers])
        return any(one.link != link and is_dated(one.time) and one.time > since for one in self._candidates)
