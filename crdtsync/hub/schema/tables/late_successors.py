"""Lets a site's hub take the successors of its entities once their copies are prepared; see `store/successors.py`."""

from __future__ import annotations

from msgspec.structs import replace

from crdtsync.hub.config.added import stored_additions
from crdtsync.hub.config.renames import is_beside, stored_namings
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.schema.tables.recopying.progress import load_recopies
from crdtsync.hub.store.successors import Notice, own_notices


def follow(look: Look) -> None:
    """Call it after the preparation."""
    replaced = {name for each in look.config.additions for name in each.replaces}
    for notice in (each for each in own_notices(look.store) if each.system == look.copies.system):
        look.beside = [flow for flow in look.beside if flow.entity != notice.entity]
        look.is_unfinished = True
        if notice.additions is not None and _is_prepared(look, notice):
            _follow_later_renames(look, notice)
            replace(notice, additions=None).save(look.store)
        elif notice.additions is None and notice.entity in replaced:
            notice.delete(look.store)
    for recopy in load_recopies(look.store, look.copies.system) if look.beside else ():
        if not recopy.table and recopy.flow_in(look.config) in look.beside:  # the site has never had the old table
            recopy.delete(look.store)
            look.is_outdated = look.is_unfinished = True


def _follow_later_renames(look: Look, notice: Notice) -> None:
    """Keep the old table's columns that the source has renamed under a successor.  The old entity sees them dropped."""
    later = [each for each in stored_additions(look.store, notice.source) or () if notice.entity in each.replaces]
    namings = {each.entity: each.columns for each in stored_namings(look.store, notice.source)}
    renamed = {first for each in later for first in namings.get(each.entity, ())}
    for recopy in (each for each in load_recopies(look.store, notice.system) if each.ready_for == notice.entity):
        if not (renamed and (flow := recopy.flow_in(look.config)) and (reader := look.config.model_of(flow))):
            continue
        fields = () if is_beside(flow) else Known.load(look.store, flow).copied
        columns = {reader.column_for(field): flow.column_for(field) for field in fields}
        recopy.columns |= {name: own for name, own in columns.items() if name in renamed}
        if len(later) == 1:  # the preparation for a further successor applies this one's names
            recopy.columns = {namings[later[0].entity].get(name, name): own for name, own in recopy.columns.items()}
        recopy.save(look.store)


def _is_prepared(look: Look, notice: Notice) -> bool:
    flows = (each for each in look.config.flows_of(notice.system) if each.entity == notice.entity and each.table_like)
    if flow := next(flows, None):
        is_ready = any(each.ready_for == notice.entity for each in load_recopies(look.store, notice.system))
        return is_ready or look.models.likeness(flow) is None
    if case := look.copies.cases.find("table", notice.entity):
        return case.is_done
    running = {each.entity for each in look.config.additions if each.system == notice.source}
    return running == {each.entity for each in notice.additions or ()}  # otherwise its turn is yet to come
