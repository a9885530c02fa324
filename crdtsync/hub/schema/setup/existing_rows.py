"""Compares the rows that a two-way target has already with the source's, and chooses each table's `ids` by that.

It tries a hub file in which every table that can have local ids has them, with the code that a start would use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.rules.ids.existing import Database, compare_by_key
from crdtsync.hub.rules.ids.matching import Tally
from crdtsync.hub.schema.dry_run.scratch import scratch_copy
from crdtsync.hub.schema.dry_run.systems import Systems
from crdtsync.hub.schema.setup import entities
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.names import listed
from crdtsync.hub.schema.setup.targets import Target
from crdtsync.hub.spec import HubConfig

Tallies = dict[str, Tally]  # of one target, by entity.  A table that is empty on either side has none


def choose_ids(
    source: str,
    subjects: Sequence[Subject],
    targets: Sequence[Target],
    load: Callable[[], HubConfig],
    reaches: Callable[[str], bool] = lambda _: True,
) -> list[str]:
    """Sets `ids` and `ask_above`, and returns what a person should know.

    `load` returns the hub file for the subjects as they are at that moment.  Unless this process `reaches` a target,
    that one's own node compares its rows.
    """
    present = {each.subject.name for target in targets for each in target.placements if each.exists}
    compared = [subject for subject in subjects if subject.name in present]
    if not compared:
        return []
    numbered = [subject for subject in compared if _can_have_local_ids(subject, targets)]
    config = _with_local_ids(subjects, numbered, load)
    notes: list[str] = []
    try:
        near = replace(config, flows=[flow for flow in config.flows if reaches(flow.system)])
        tallies, paired = _compare(near, source, [each for each in targets if reaches(each.address.name)])
    except Unavailable as error:
        tallies, paired = {}, set()
        notes.append(f"The rows could not be compared, so the hub does so at its start. {config.redact(str(error))}")
    colliding = _take_out_copies(tallies, targets)
    notes += [note for name, found in tallies.items() for note in _about_rows(source, name, found, compared)]
    by_subject = {
        each.name: [found[each.name] for found in tallies.values() if each.name in found] for each in compared
    }
    disagreeing = [
        each
        for each in compared
        if each.name in colliding or not all(tally.ids_agree for tally in by_subject[each.name])
    ]
    if changed := [each for each in disagreeing if each.keeps_ids_apart and each in numbered]:
        notes.append(f'The ids of these tables disagree, so they get ids = "local": {_tables(changed)}.')
    if kept := [each for each in numbered if each.keeps_ids_apart and each.name in paired and each not in changed]:
        notes.append(f'A hub has translated the ids of these tables, so they keep ids = "local": {_tables(kept)}.')
    for subject in (*changed, *kept):
        subject.ids = "local"
    if stuck := [each for each in disagreeing if not each.has_local_ids]:
        notes.append(
            f"The keys of these tables disagree, and cannot be translated: {_tables(stuck)}. Give equal rows one key "
            "and different rows different ones before the first start, or they become conflicts and dead letters."
        )
    merged = {each.subject.name for target in targets for each in target.placements if each.exists and not each.is_copy}
    for subject in (each for each in compared if each.name in merged):
        subject.ask_above = _ask_above(subject, by_subject[subject.name], is_numbered=subject in numbered)
    entities.link(subjects)
    return notes


def _take_out_copies(tallies: dict[str, Tallies], targets: Sequence[Target]) -> set[str]:
    """Remove the tallies of copies, and return the entities of which a copy has given an id to a row of its own.

    Any other difference may only mean that the copy is behind, as it always is while the source is being written.
    """
    colliding = set()
    for target in targets:
        found = tallies.get(target.address.name, {})
        for entity in (each.subject.name for each in target.placements if each.is_copy):
            if found.pop(entity, Tally()).collisions:
                colliding.add(entity)
    return colliding


def _can_have_local_ids(subject: Subject, targets: Sequence[Target]) -> bool:
    if subject.has_local_ids or not subject.is_numbered:
        return subject.has_local_ids
    return all(subject.name in target.numbered for target in targets)


def _with_local_ids(subjects: Sequence[Subject], numbered: list[Subject], load: Callable[[], HubConfig]) -> HubConfig:
    chosen = [subject.ids for subject in numbered]
    for subject in numbered:
        subject.ids = "local"
    entities.link(subjects)
    config = load()
    for subject, ids in zip(numbered, chosen, strict=True):
        subject.ids = ids
    return config


def _compare(config: HubConfig, source: str, targets: Sequence[Target]) -> tuple[dict[str, Tallies], set[str]]:
    """The tallies by target, and the entities that have local ids in one of them already."""
    found: dict[str, Tallies] = {}
    paired: set[str] = set()
    with scratch_copy([], config) as store, closing(Systems(config, store, {})) as systems, ExitStack() as stack:

        def database(name: str) -> Database:
            tables = systems[name].tables
            translate = tables.translate if tables else lambda events, _: events
            return stack.enter_context(closing(Database(config, store, name, translate)))

        theirs = database(source)
        for target in targets:
            name, existing = target.address.name, [each.subject for each in target.placements if each.exists]
            if not existing:
                continue
            tallies = found[name] = {}
            if (tables := systems[name].tables) is not None:
                paired |= tables.paired_earlier()
                tables.pair_existing_rows()
                tallies |= {entity: each[source] for entity, each in tables.tallies.items() if source in each}
            ours = database(name)
            for subject in existing:
                is_paired = config.entities[subject.name].ids == "local"
                if subject.key and not is_paired and (tally := compare_by_key(config, ours, theirs, subject.name)):
                    tallies[subject.name] = tally
    return found, paired


def _ask_above(subject: Subject, tallies: list[Tally], *, is_numbered: bool) -> int | None:
    """A person has been told of the rows that differ now.  About any others, the hub is to ask."""
    if subject.has_local_ids or not any(tally.differing or tally.counted for tally in tallies):
        return 0
    return max(min(tally.last_common_id or 0 for tally in tallies), 0) if is_numbered else None


def _tables(subjects: Sequence[Subject]) -> str:
    return listed([subject.table.name for subject in subjects])


def _about_rows(source: str, target: str, tallies: Tallies, subjects: Sequence[Subject]) -> Iterator[str]:
    def total(count: Callable[[Tally], int]) -> tuple[int, str]:
        """Also the tables that add to it."""
        having = [subject for subject in subjects if subject.name in tallies and count(tallies[subject.name])]
        return sum(map(count, tallies.values())), _tables(having)

    if not tallies:
        return
    (equal, _), (ours, _) = total(lambda each: each.equal), total(lambda each: each.only_ours)
    theirs, _ = total(lambda each: each.only_theirs)
    yield (
        f"Tables with rows in both {source} and {target}: {len(tallies)}. Rows that are equal in both: "
        f"{equal:,}. Only in {source}: {theirs:,}. Only in {target}: {ours:,}."
    )
    rows, tables = total(lambda each: each.differing)
    if rows:
        yield f"Rows that both have, but with other values: {rows:,}, in {tables}. The values in {source} will win."
    rows, tables = total(lambda each: each.counted)
    if rows:
        yield f"Rows that are the same but for their counters: {rows:,}, in {tables}. The hub will ask at its start."
    rows, tables = total(lambda each: each.older)
    if rows:
        yield (
            f"Old rows that one side seems to have deleted: {rows:,}, in {tables}. The hub copies them back, unless "
            "you delete them on the other side first."
        )
    rows, tables = total(lambda each: each.doubtful)
    if rows:
        yield f"Rows that may or may not be the same in both: {rows:,}, in {tables}. The hub will ask at its start."
