"""Keeps a copy from being more open than its model.  Roles are compared by their names.

The hub copies no grants, but a database's default privileges can open what the hub creates.

| a right in the copy                          | the hub                                                    |
|----------------------------------------------|------------------------------------------------------------|
| came by default, and the model denies it     | withholds it.  An exact copy's objects are created without |
| was in the model too, which has revoked it   | withholds it                                               |
| is withheld, and the model has it now        | gives it back                                              |
| is a person's, or the model lacks its role   | leaves it, and names the role in the status                |
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from msgspec import Struct

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.rights import Access, Grant, HasRights, RightsChange
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_had_first_copy

log = logging.getLogger("crdtsync.hub")

RIGHTS = state.ROOT + "rights/"  # + system/digest of an `Access.name`: its `Followed`


class Followed(Struct):
    """It has the rights on one object that follow the model's, as of the last look.  It is stored as a dict."""

    shared: list[Grant] = []  # both have them
    withheld: list[Grant] = []


class _Pair(NamedTuple):
    copy: Access
    model: Access | None  # None if it is in another kind of database
    system: str  # the model's
    is_new: bool  # its table is before the end of its first copy


def follow(look: Look) -> None:
    """Compare the rights on all that the hub has created, and correct them."""
    catalogue, rows, prefix = look.catalogue, look.store.rows, f"{RIGHTS}{look.copies.system}/"
    if not isinstance(catalogue, HasRights) or not (ours := [e for e in look.present() if look.copies.is_own(e.flow)]):
        return
    shared = [each for each in catalogue.access(only_shared=True) if each.is_own]
    before = {key: msgspec.convert(row, Followed) for key, row in rows.items(prefix)}
    now, changes, others = {}, [], defaultdict(list)
    for pair in _pairs(look, ours, shared) if shared else ():
        key = state.short_digest(pair.copy.name)
        now[key], change = _compare(pair, before.get(key))
        changes += [change] if change.revoked or change.granted else []
        for role in {grant.role for grant in pair.copy.grants.difference(now[key].shared, change.revoked)}:
            others[role, pair.system].append(pair.copy.name.partition(" ")[2])
    with look.copies.attempt("follow the rights of the source"):
        catalogue.change_rights(changes)
        for change in changes:
            log.info("%s: changed the rights on %s to follow the source", look.copies.system, change.name)
        for key in (key for key, each in now.items() if each != before.get(key)):
            rows.put(prefix + key, msgspec.to_builtins(now[key]))
    rows.delete_all([prefix + key for key in before.keys() - {state.short_digest(each.name) for each in shared}])
    for (role, model), names in sorted(others.items()):
        look.copies.notes.append(
            f"The role {role} has rights in {look.copies.system} that {model} does not give it, such as on "
            f"{min(names)}. Revoke them if that is not intended."
        )


def _pairs(look: Look, ours: list[Likeness], shared: list[Access]) -> Iterator[_Pair]:
    """A table is found by its flow, and any other object by its name."""
    for system, likenesses in grouped(ours, lambda each: each.flow.table_like).items():
        models = look.models.of(likenesses[0].flow).access()
        by_name, tables = {each.name: each for each in models}, {each.table: each for each in models if each.is_table}
        by_table = {look.tables[each.flow.resource].name: each for each in likenesses}
        is_exact = any(each.flow.name in look.exact for each in likenesses)
        for copy in shared:
            if likeness := by_table.get(copy.table):
                model = tables.get(likeness.model.name) if copy.is_table else by_name.get(copy.name)
                if model or not models:
                    yield _Pair(copy, model, system, not has_had_first_copy(look.store, likeness.flow))
            elif is_exact and not copy.table and copy.name in by_name:
                yield _Pair(copy, by_name[copy.name], system, is_new=False)


def _compare(pair: _Pair, before: Followed | None) -> tuple[Followed, RightsChange]:
    """Where an object is older than the hub's first look at it, only the model's own default shows a revocation."""
    copy, model = pair.copy, pair.model
    if model is None:
        return Followed(), RightsChange(copy.name, [], [])
    earlier = before or Followed()
    concerned = (*copy.grants, *copy.defaults, *earlier.shared, *earlier.withheld)
    known = {each for each in concerned if each.role in model.roles}
    denied = {each for each in known if model.denies(each, on_all_rows=not copy.hides_rows)}
    followed = {*earlier.shared, *(set(earlier.withheld) - copy.grants)}
    if pair.is_new:
        followed |= copy.defaults
    elif before is None:
        followed |= copy.defaults & (model.defaults | (denied - copy.grants))
    lacking = followed if before is None and pair.is_new else set(earlier.withheld)
    granted = {each for each in (lacking & known) - denied - copy.grants if each.role in copy.roles}
    withheld, shared = followed & denied, ((copy.grants & known) - denied) | granted
    change = RightsChange(copy.name, sorted(withheld & copy.grants), sorted(granted))
    return Followed(sorted(shared), sorted(withheld)), change
