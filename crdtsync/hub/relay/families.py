"""Lists the rows other than records and links that cross between the office and a site, and says whose each is.

A row that is not listed stays in the bucket in which it was written.  So list a new kind of row here if one side writes
it and the other reads it.  A family that others than its owner read names its view.  Choose `whole` only if no
such row can have a key or a value of a record, also in a text that a database or a person has written.

The prefixes are below `~hub/`, or in the log bucket, and `*` stands for one part of a key.  One that ends neither
with `/` nor with `-` is a whole key.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Literal, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.claims import table_id
from crdtsync.hub.relay import views
from crdtsync.hub.relay.copy import Row
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import digest

# How a row's owner is found: it has none; the next part of its key `names` it; its `value` does; it is the site that
# has written it `first`; or it is about a `record`, and goes where that goes.
Owner = Literal["none", "names", "value", "first", "record"]
# The sites that see a row: its `owner`; that, and all sites if it belongs to the `office`; or `all` in any case.
Readers = Literal["owner", "office", "all"]


class Family(NamedTuple):
    prefix: str
    owner: Owner
    readers: Readers
    view: views.View  # what a site gets of a row that is not its own
    is_writable: bool  # by its owner, or by any site if it has none
    is_log: bool

    @property
    def start(self) -> str:
        """What all its keys begin with."""
        return ("" if self.is_log else state.ROOT) + self.prefix.partition("*")[0]


def _shared(
    prefixes: str, owner: Owner, readers: Readers, view: views.View, *, is_writable: bool = True, is_log: bool = False
) -> list[Family]:
    return [Family(prefix, owner, readers, view, is_writable, is_log) for prefix in prefixes.split()]


def _private(
    prefixes: str, owner: Literal["names", "value", "first"], *, is_writable: bool = True, is_log: bool = False
) -> list[Family]:
    return _shared(prefixes, owner, "owner", views.whole, is_writable=is_writable, is_log=is_log)


FAMILIES = [
    # The file, and the state of the whole hub.
    *_shared(
        """format key links/ reload had-branches invited/file invited/office/ counter-answers counter-forms/
        last-closed erased/ erasures/ unread-moves merge-requests-answered undecided/ held-question held-answer
        ids/* ids/*/brought/ ids/*/highest ranges-allotted inventory/retired inventory/draining inventory/review
        inventory/dropped/ released/ purge referring/""",
        "none", "all", views.whole, is_writable=False,
    ),
    *_shared("~hub/purge", "none", "all", views.whole, is_writable=False, is_log=True),
    *_shared("config", "none", "all", views.description, is_writable=False),
    *_shared("undone/", "none", "all", views.undo_outcome, is_writable=False),
    *_shared("undos/", "first", "all", views.undo_request),  # a site puts its kept rows back only for a known undo
    # What any node may note about an entity or a record.  `notes.py` checks a site's writes.
    *_shared("joins/ large/ inventory/decisions/ ids/*/drawn/ news-wanted/", "none", "all", views.whole),
    # What each node has to know of all systems.
    *_shared("restored/ lost-since/ forgetful/ ranges/*/ inventory/series/", "names", "all", views.whole),
    *_shared("backfills/", "names", "all", views.backfill),
    # What a site has to know of its own system and of the office's.
    *_shared(
        """identities/ paused/ copied/ went-back/ additions/ additions/names/ known-tables/ table-models/ migrations/
        followed-notes/ described/ tables/ successions/ recopies/ generated/ readings/ mapped/ renewed/ untranslated/
        former/ in-step/""",
        "names", "office", views.whole,
    ),
    *_shared("nodes/", "names", "office", views.heartbeat),
    *_shared("gaps/ compared-gaps/", "names", "office", views.gap),
    *_shared("column-notes/", "names", "office", views.column_note),
    # What the office notes about a record.
    *_shared("held/", "record", "owner", views.held_row, is_writable=False),
    *_shared("duplicates/", "record", "owner", views.forward, is_writable=False),
    # What concerns only one system.
    *_private(
        """positions/ deliveries/ notes/ progress/ backfill-requests/ redeliveries/ verify/ runs/*/ runs-wanted/ brakes/
        allowed/ previews/ returned/ identity-questions/ copy-questions/ successor-notices/ rights/ schemas/
        foreign-keys-at-risk/ stray-ids/ renamed-ids/ ids-wanted/*/ ids/*/set-up/ ids/*/doubts/ ids/*/searched/
        unmerged-spans/ merge-requests/ scanned-ahead/ places/ keys-changed/ spellings/ mirrored/
        claims/ claimed/ withheld/ surveys/ subsets/ renames/notices/ renames/office/positions/
        renames/office/receipts/ counter-log/pages/ counter-log/unfinished/ counter-log/receipts/*/
        inventory/systems/ inventory/objects/
        inventory/own-rows/ inventory/retained/ discarded/ withdrawn/ ids/*/assigned/ adapted/
        described/*/local-ids-""",
        "names",
    ),
    *_private("invited/sites/ invited/refused/ inventory/removed-sites/ renames/last/", "names", is_writable=False),
    *_private(
        "queues/in/ queues/out/ verified/ purges/ kept/ kept-returned/ put-back/ put-back-done/*/", "names", is_log=True
    ),
    *_private("dead/ conflicts/", "value"),
    *_shared("open/", "value", "owner", views.conflict),  # one about a record goes where that goes
    *_private(
        """openings/ joins-added/ returning/ duplicate-edits/ overlaps/ reused/ renames/office/requests/
        listed-edits/ inventory/former-places/ heads/ pieces/""",
        "first",
    ),
    *_private("events/ minutes/ queues/merge/ ~hub/heads/ ~hub/pieces/", "first", is_log=True),
]  # fmt: skip
# A site that was restored notes that for itself.  The office's later rows replace its own.
OVERRIDABLE = _shared("restored version-floor", "none", "all", views.whole, is_writable=False)
FAMILIES += OVERRIDABLE
# These change with each sale anywhere.  A site that does not own such a row gets it with whatever it gets next.
UNHURRIED = ("identities/", "ids/*/highest", "ranges/*/")


def _pattern(family: Family) -> str:
    pattern = re.escape(("" if family.is_log else state.ROOT) + family.prefix).replace(r"\*", "[^/]+")
    return pattern if family.prefix.endswith(("/", "-")) else pattern + r"\Z"


_BY_BUCKET = {
    is_log: sorted((each for each in FAMILIES if each.is_log == is_log), key=lambda each: -len(each.prefix))
    for is_log in (False, True)
}
_DRAWN = re.compile(re.escape(state.IDS) + "([^/]+)/drawn/(.+)", re.DOTALL)
_PATTERNS = {is_log: re.compile("|".join(f"({_pattern(e)})" for e in some)) for is_log, some in _BY_BUCKET.items()}


def record_of_drawn_id(row: Row) -> tuple[str, str] | None:
    """Return the entity and the key of the record whose id this row has.  It goes only where that record goes."""
    match = _DRAWN.fullmatch(row.key)
    return (match[1], match[2]) if match and not row.is_log else None


def family_of(row: Row) -> tuple[Family | None, str]:
    """Return a row's family, and the rest of its key."""
    if (match := _PATTERNS[row.is_log].match(row.key)) is None:
        return None, ""
    assert match.lastindex is not None
    return _BY_BUCKET[row.is_log][match.lastindex - 1], row.key[match.end() :]


@cache
def starts(*, only_shared: bool) -> list[Row]:
    """Return the prefixes under which the rows of the families are.  None of them begins with another."""
    wanted = {Row(each.is_log, each.start) for each in FAMILIES if not (only_shared and each.readers == "owner")}
    return sorted(
        row
        for row in wanted
        if not any(other != row and other.is_log == row.is_log and row.key.startswith(other.key) for other in wanted)
    )


class Names:
    """Tells from a part of a key which system it stands for."""

    def __init__(self, config: HubConfig, routes: Mapping[str, Route]) -> None:
        self._systems = {name: route.flow.system for route in routes.values() for name in _names_of_flow(route)}
        for system in config.systems:
            self._systems |= dict.fromkeys([system, digest(system)[:8]], system)

    def system_of(self, family: Family, rest: str) -> str:
        """Return "" for a system that is not in the file."""
        part = rest.partition("/")[0]
        if family.prefix.startswith("kept"):
            part = part.partition("-")[0]
        return self._systems.get(part) or self._systems.get(part.partition(".")[0], "")


def _names_of_flow(route: Route) -> Iterator[str]:
    """Yield the names and digests by which the rows of the families refer to a flow, its table or its link."""
    flow = route.flow
    yield from (flow.name, route.places, table_id(flow), digest(flow.link)[:8], digest(route.link_prefix))
    yield from (digest(flow.name), digest(flow.name)[:12], digest(flow.name, flow.first_resource))
    yield from (digest(flow.entity, flow.link), digest(flow.entity, flow.link)[:12], digest(flow.entity, flow.system))
    yield from (digest(flow.system, flow.entity)[:12], digest(flow.system, flow.table_like))
    yield state.short_digest(f"{flow.system}/{flow.entity}")  # the answer to its `IdRequest`
