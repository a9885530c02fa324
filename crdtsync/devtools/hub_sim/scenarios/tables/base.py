"""What the scenarios with tables share: their systems, the faults of those, and the comparison."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from functools import partial
from random import Random
from typing import Any

import msgspec

from crdtsync.devtools.hub_sim.held import HeldRow, known_values, side_by_tags
from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import NODE_FAULTS, Draft, Scenario
from crdtsync.devtools.hub_sim.scenarios.tables.application import Write
from crdtsync.devtools.hub_sim.scenarios.tables.copies import last_messages
from crdtsync.devtools.hub_sim.scenarios.tables.history import (
    Row,
    Step,
    crossed_move,
    latest_row,
    overwritten_move,
    present_rows,
    steps_by_tag,
)
from crdtsync.devtools.hub_sim.scenarios.tables.layout import CACHE, FEED, PARENTS, REFERENCE, SOURCE, Layout
from crdtsync.devtools.hub_sim.scenarios.tables.oracle import Decisions, Oracle
from crdtsync.devtools.hub_sim.systems import Cache, Database, Queue, Refused
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.operations import letters, status, verify, views
from crdtsync.hub.rules.ids.first_pairs import WENT_BACK
from crdtsync.hub.safety.verification.source_pass import LOST_OR_DELETED
from crdtsync.hub.store.state import State

CONNECTION_FAULTS = ("lost response", "failed commit", "outage")
LOG_FAULTS = ("lost log", "database failover", "database restore")
WITHOUT_RESTORE = tuple(kind for kind in NODE_FAULTS if kind != "hub restore")
LOCK_SECONDS = 0.005  # after which an application tries again to write to a database that the hub has locked


def draw_settings(random: Random, **fixed: Any) -> dict[str, Any]:
    """The keys of a `Layout` that are left to chance, unless they are `fixed`."""
    return {
        "all_columns": random.random() < 0.5,
        "verify_every": random.choice([0, 0, 4]),
        "batch_size": random.choice([2, 500, 500]),
        "page_rows": random.choice([3, 100, 100]),
        **fixed,
    }


def draw_faults(random: Random, writes: list[Action], choices: list[tuple[str, str]], count: int) -> list[Action]:
    """`choices` are pairs of a kind and a system.  Each fault comes just before or after a write."""
    faults = []
    for _ in range(count):
        kind, system = random.choice(choices)
        arguments = {"system": system, "seconds": random.choice([0.1, 0.5, 2]), "lost": random.choice([0, 0, 1, 3])}
        if kind == "database restore":
            arguments["age"] = random.choice([0.1, 0.5, 1.5, 2.5, 4])  # of the backup, in seconds
        faults.append(Action(random.choice(writes[5:-10]).at + random.uniform(-0.01, 0.05), kind, arguments, True))
    return faults


def draw_connection_faults(random: Random, writes: list[Action], layout: Layout) -> list[Action]:
    systems = [*layout.directions, *[CACHE] * layout.has_cache, *[FEED] * layout.has_feed]
    choices = [(kind, system) for kind in CONNECTION_FAULTS for system in systems]
    faults = draw_faults(random, writes, choices, random.randint(2, 5))
    # A database that takes a part of a transaction has no whole ones, which only a one-way copy promises.
    for system in (name for name in systems if layout.directions.get(name) not in ("in", "out")):
        faults += draw_faults(random, writes, [("deferred writes", system)], 1 if system in layout.directions else 3)
    return faults


def draft_of(
    layout: Layout, nodes: list[str], actions: list[Action], node_faults: tuple[str, ...] = NODE_FAULTS
) -> Draft:
    return Draft(layout.hub_file(nodes), msgspec.to_builtins(layout), actions, node_faults)


class Tables(Scenario):
    patience = 90

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan)
        layout = self.layout = msgspec.convert(plan.setup, Layout)
        self.databases = {
            name: Database(world.network, layout.ddl(name), deferred_keys=layout.deferred_tables(name))
            for name in layout.directions
        }
        for name, seconds in layout.log_delays.items():
            self.databases[name].log_delay = seconds
        for database in self.databases.values():
            database.allows_mirror = layout.allows_mirror
        self.cache, self.feed = Cache(world.network), Queue(world.network)
        self.servers = {**self.databases, CACHE: self.cache, FEED: self.feed}
        self.unfinished = 0  # actions that wait for a lock, and faults that have yet to end
        self._decisions = Decisions()
        self._is_healed = False
        self._gone_back = {each.arguments["system"] for each in plan.actions if each.kind in LOG_FAULTS[1:]}
        for name, server in self.servers.items():
            world.network[name], server.page_rows = server, layout.page_rows
        for name in [SOURCE, *(layout.systems("both")[1:] if layout.is_prefilled else ())]:
            self.fill(name)

    def fill(self, system: str) -> None:
        with self.databases[system].transaction() as transaction:
            for number in range(1, self.layout.rows + 1):
                arguments = {"table": "", "value": f"first{number}"}
                Write(self.layout, transaction, arguments | self.first_key(system, number)).insert_family()

    def first_key(self, system: str, number: int) -> dict[str, Any]:
        """With local ids, each database has other ones for the same rows."""
        return {"id": number + (3 * list(self.databases).index(system) if self.layout.local_ids else 0)}

    # -- actions

    def perform(self, action: Action) -> None:
        database = self.databases.get(action.arguments.get("system", ""))
        if database is not None and database.is_locked:
            return self.afterwards(LOCK_SECONDS, action)
        details = " ".join(f"{name}={value}" for name, value in action.arguments.items())
        self.world.trace(f"{'FAULT ' if action.is_fault else ''}{action.kind}: {details}")
        self.world.count(f"{'fault' if action.is_fault else 'action'}: {action.kind}")
        try:
            self.carry_out(action.kind, action.arguments)
        except Refused as error:
            self.world.trace(f"refused: {error}")
        return None

    def afterwards(self, seconds: float, action: Action) -> None:
        self.unfinished += 1
        self.world.later(seconds, partial(self._finish, action))

    def _finish(self, action: Action) -> None:
        self.unfinished -= 1
        self.perform(action)

    def carry_out(self, kind: str, arguments: Mapping[str, Any]) -> None:
        """A subclass adds its own kinds."""
        system = arguments["system"]
        if kind == "lost response":
            self.servers[system].lose_next_response()
        elif kind == "failed commit":
            self.servers[system].fail_next_commit()
        elif kind == "deferred writes":
            self.servers[system].defer_writes(1 + arguments["lost"])
        elif kind == "outage":
            self.servers[system].go_down()
            self.world.later(arguments["seconds"], self.servers[system].come_up)
        elif kind == "flush":
            self.cache.flush()
        elif kind == "lost log":
            self.databases[system].lose_log()
        elif kind == "database failover":
            self.databases[system].fail_over(arguments["lost"])
        elif kind == "database restore":
            self._restore_later(self.databases[system], arguments.get("age", 2 + arguments["seconds"]))
        else:
            with self.databases[system].transaction() as transaction:
                Write(self.layout, transaction, arguments).perform(kind)

    def _restore_later(self, database: Database, seconds: float) -> None:
        backup = database.back_up()

        def restore() -> None:
            if database.is_locked:
                return self.world.later(LOCK_SECONDS, restore)
            self.world.trace("the database goes back to its backup")
            self.unfinished -= 1
            return database.restore(backup)

        self.unfinished += 1
        self.world.later(seconds, restore)

    def heal(self) -> None:
        self.world.wait(lambda: not self.unfinished, self.patience)
        for server in self.servers.values():
            server.clear_faults()
        self._is_healed = True

    def answer(self, conflict: Mapping[str, Any]) -> dict[str, Any] | None:
        """The operator knows what has really happened."""
        if conflict["kind"] == "creation":
            return None
        if not conflict["flow"]:
            return self._later_side(conflict)
        system = conflict["flow"].partition(".")[0]
        if conflict["sides"][0]["value"] == WENT_BACK:
            return {"side": system} if system in self._gone_back else None
        if conflict["kind"] == "reused":
            return {"side": side_by_tags(conflict)} if system in self._gone_back else None
        if conflict["kind"] == "gap" and system == CACHE:
            self.cache.flush()
        if conflict["kind"] == "gap" and self.layout.directions.get(system) == "out":
            return self._delete_leftovers(self.databases[system], conflict["entity"])
        if any(side["system"] == "merge" for side in conflict["sides"]) and LOST_OR_DELETED not in conflict["why"]:
            return {"side": "merge"}  # each row has a tag of its own, so two that are alike are one
        if LOST_OR_DELETED in conflict["why"]:
            return {"side": self._lost_or_deleted(system, conflict)}
        sides = {"deletions": system, "removals": "hub", "existing": "hub", "gap": "hub"}
        return {"side": sides[conflict["kind"]]} if conflict["kind"] in sides else None

    def side_for(self, row: HeldRow, state: State) -> str:
        """Choose the side whose preview has the most of the applications' last writes, and give up the others."""
        tag, now = row.values.get("tag", ""), self.world.clock.time()
        self._decisions.restores |= dict.fromkeys(row.restored, now)
        source = row.restored[0] if row.restored else SOURCE
        if self.layout.directions[source] == "in" and (row.restored or not self.layout.systems("both")):
            return source  # no other answer would reach it
        steps = steps_by_tag(self.databases)
        is_new = tag in steps and all(step.after for step in steps[tag])  # it may have a deleted row's id
        if row.restored and row.previews["hub"] is None and not is_new:  # whatever was done to it since, it was deleted
            return "hub"

        def present(tag: str) -> Row | None:
            found = latest_row(steps, tag)
            keys = row.new_keys or [row.key]
            return found if found and (self.layout.local_ids or str(found["id"]) in keys) else None

        if (latest := present(tag)) is None:
            self._decisions.deletions.setdefault(tag, now)
            # Another row may have the key by now, and the previews then show its tag.
            tag = next((each["tag"] for each in row.previews.values() if each and present(each.get("tag", ""))), "")
            if (latest := present(tag)) is None:
                return next((side for side, preview in row.previews.items() if preview is None), "merge")

        def wrong(preview: Row) -> list[str]:
            if REFERENCE in preview:
                preview = preview | {REFERENCE: known_values(state, PARENTS[row.entity], preview[REFERENCE]).get("tag")}
            return [name for name, value in preview.items() if value != latest.get(name, value)]

        misses = {side: wrong(preview) for side, preview in row.previews.items() if preview is not None}
        side = min(misses, key=lambda each: (REFERENCE in misses[each], len(misses[each])), default="merge")
        self._decisions.fields |= {(tag, name): now for name in misses.get(side, ())}
        return side

    def wants_replay(self, letter: Mapping[str, Any]) -> bool:
        """After a restore, a source that the operator follows may have given a lost row's key to a new one."""
        return self._is_about_reused_key(letter) and self._has_row_of(letter)

    def _is_about_reused_key(self, letter: Mapping[str, Any]) -> bool:
        return "was restored" in letter["reason"] and self.layout.directions[letter["system"]] == "in"

    def _has_row_of(self, letter: Mapping[str, Any]) -> bool:
        """Return whether the source has written this row, and no further restore has taken that back."""
        state, database = self.world.state(), self.databases[letter["system"]]
        row = state and views.dead_letter(state, letter["id"])["payload"]
        return any(each.after == row and each.transaction not in database.undone for each in database.journal)

    def wants_deletion(self, letter: Mapping[str, Any], state: State) -> bool:
        """After a restore, "a kept row whose parent was deleted meanwhile fits into no database"."""
        table, system = letter["entity"], letter["system"]
        if letter["kind"] != "delivery" or table not in PARENTS or system not in self._decisions.restores:
            return False
        record, database = state.bucket.get(f"{table}:{letter['key']}"), self.databases[system]
        if not record or state.bucket.get(f"{PARENTS[table]}:{record[REFERENCE]}"):
            return False
        is_kept = any(
            change.after["tag"] == record["tag"] and (change.before or {}).get(REFERENCE) != change.after[REFERENCE]
            for change in database.journal
            if change.table == table and change.after and change.by == "application"
            if change.transaction in database.undone
        )
        if is_kept:
            self._decisions.deletions.setdefault(record["tag"], self.world.clock.time())
        # The answer has also kept the rows that the application had deleted before the hub connected.
        return is_kept or any(
            step.by == "application" and step.after is None and step.missed_at is not None and not step.is_undone
            for step in steps_by_tag({system: database}).get(record["tag"], ())
        )

    def correct(self, letter: Mapping[str, Any], state: State) -> None:
        """The limit: "a database deletes a parent, while another gives it a child", and the cascade misses the child.

        The operator changes the reference, as the letter advises.  That comes last, when the applications have
        finished and the databases agree, so that it cannot hide a write which the hub still owes.  Only after
        opposite merges of two parents do the databases differ until then, since the hub holds both cascades.
        The edits that were refused together with the move wait in its letter, and have to arrive afterwards.
        """
        table = letter["entity"]
        if self._is_about_reused_key(letter) and not self._has_row_of(letter):
            letters.drop(state, [letter["id"]])
            if any(flow["verification"]["drift"] for flow in status.status(state)["flows"] if flow["verification"]):
                verify.verify_own(state, letter["system"], wait=0)  # the letter has kept its row from being repaired
        if not self._is_healed or letter["kind"] != "delivery" or table not in PARENTS:
            return
        record = state.bucket.get(f"{table}:{letter['key']}")
        if not record or state.bucket.get(f"{PARENTS[table]}:{record[REFERENCE]}"):
            return
        steps, tag = steps_by_tag(self.databases), record["tag"]
        move = crossed_move(steps, tag) if any(self._unequal()) else None
        if move is None and not any(self._unequal(except_edits_of=_refused_moves(state, steps))):
            move = overwritten_move(steps, tag)
        if move is None or self.databases[move.system].is_locked:
            return
        with self.databases[move.system].transaction() as transaction:
            for row in (row for row in transaction.rows(table) if row["tag"] == record["tag"]):
                if others := [each["id"] for each in transaction.rows(PARENTS[table]) if each["id"] != row[REFERENCE]]:
                    self.world.trace(f"the operator gives {row['tag']} another parent in {move.system}")
                    self.world.count("reference changed by the operator")
                    transaction.update(table, {"id": row["id"]}, {REFERENCE: others[0]})

    def _delete_leftovers(self, copy: Database, table: str) -> dict[str, Any] | None:
        """A restored hub names the rows that it cannot know it has written, and that no source has any more."""
        if copy.is_locked or all(fault.kind != "hub restore" for fault in self.world.node_faults):
            return None
        if (state := self.world.state()) is None:
            return None
        # The source may still have a row whose deletion in another database is on its way.
        keys = (key for name in self.layout.tables for key in state.bucket.keys(f"{name}:"))
        wanted = self.agreed_rows().keys() & {state.bucket.map(key).value.get("tag") for key in keys}
        with copy.transaction() as transaction:
            for name in reversed(self.layout.tables[self.layout.tables.index(table) :]):
                for row in transaction.rows(name):
                    if row["tag"] not in wanted and not self.is_foreign(row["tag"]):
                        transaction.delete(name, {"id": row["id"]})
        return {"side": "hub"}

    def _lost_or_deleted(self, system: str, conflict: Mapping[str, Any]) -> str:
        """The operator keeps the rows unless the application has deleted them all, and deletes the records of any."""
        database, table = self.databases[system], conflict["entity"]
        lasting = (each for each in database.journal if each.transaction not in database.undone)
        deleted = {each.before["tag"] for each in lasting if each.by != "accident" and each.before and not each.after}
        missing = {row["tag"] for other in self.databases.values() for row in other.rows(table)}
        missing -= {row["tag"] for row in database.rows(table)}
        if missing <= deleted:
            return system
        if (state := self.world.state()) is not None:
            for key in list(state.bucket.keys(f"{table}:")):
                if state.bucket.map(key).value.get("tag") in missing & deleted:
                    state.bucket.delete(key)
        return "hub"

    def _later_side(self, conflict: Mapping[str, Any]) -> dict[str, Any] | None:
        """For two edits of a field that the hub cannot order.  It has the hub's keys, so the operator looks them up."""
        if (state := self.world.state()) is None:
            return None

        def tag_of(entity: str, key: Any) -> Any:
            return state.bucket.map(f"{entity}:{key}").value.get("tag")

        entity, column = conflict["entity"], conflict["field"]
        tag = tag_of(entity, conflict["key"])
        steps = (step for step in steps_by_tag(self.databases).get(tag, ()) if step.by == "application")
        edits = [(step.system, step.after[column]) for step in steps if step.after and step.alters(column)]

        def parent_of(side: Mapping[str, Any]) -> Any:
            """A parent that has been deleted since is known only to the database."""
            return tag_of(PARENTS[entity], side["value"]) or dict(edits).get(side["system"])

        sides = {
            parent_of(side) if column == REFERENCE else side["value"]: side["system"] for side in conflict["sides"]
        }
        value = next((each for _, each in reversed(edits) if each in sides), list(sides)[-1])
        return {"side": sides[value]}

    # -- checks

    def differences(self) -> list[str]:
        """Once the systems agree, the hub also has to say that all is well."""
        return list(self._unequal()) or self._complaints()

    def _unequal(self, except_edits_of: Container[str] = ()) -> Iterator[str]:
        """Yield the differences.  Of the rows with the given tags, the databases only have to agree on the parent."""

        def compared(by_tag: Mapping[str, list[Row]]) -> dict[str, Any]:
            parents = {tag: [row[REFERENCE] for row in rows] for tag, rows in by_tag.items() if tag in except_edits_of}
            return self._mapped(by_tag) | parents

        agreed = self.agreed_rows()
        for system, database in list(self.databases.items())[1:]:
            yield from _compare(system, compared(present_rows(database, self.layout.tables)), compared(agreed))
        for table in self.layout.tables if not self.layout.local_ids else ():
            rows = {str(row["id"]): self._fields(table, row) for row in self._rows_to_copy(table)}
            copies = {CACHE: self.cache.records(table)} if self.layout.has_cache else {}
            copies |= {FEED: self._fed_records(table, rows)} if self.layout.has_feed else {}
            for system, records in copies.items():
                yield from _compare(system, {key: self._fields(table, row) for key, row in records.items()}, rows)

    def _fed_records(self, table: str, wanted: Container[str]) -> dict[str, Row]:
        """A restored hub sends no deletion for a record whose creation it has forgotten too."""
        restores = [fault for fault in self.world.node_faults if fault.kind == "hub restore"]
        created = {each.write.key: each.time for each in reversed(self.feed.messages) if each.resource == table}
        return {
            key: record
            for key, record in last_messages(self.feed, table).items()
            if key in wanted or not any(fault.start < created[key] < fault.end for fault in restores)
        }

    def agreed_rows(self) -> dict[str, list[Row]]:
        """What all databases have to have, in the form of `present_rows`."""
        return present_rows(self.databases[SOURCE], self.layout.tables)

    def _rows_to_copy(self, table: str) -> list[Row]:
        """Return the table's rows in the last database that the hub reads, with their references as keys."""
        return self.databases[self.layout.systems("in", "both")[-1]].rows(table)

    def _fields(self, table: str, row: Row) -> list[str]:
        return [str(row.get(column)) for column in self.layout.columns(table)]

    def is_foreign(self, tag: str) -> bool:
        """Whether a row is a copy's own, which the hub has to leave alone."""
        return False

    def _mapped(self, by_tag: Mapping[str, list[Row]]) -> dict[str, Any]:
        key = [] if self.layout.local_ids else ["id"]
        return {
            tag: [[row[column] for column in (*key, *self.layout.columns(row["table"]))] for row in rows]
            for tag, rows in by_tag.items()
            if not self.is_foreign(tag)
        }

    def _complaints(self) -> list[str]:
        if (state := self.world.state()) is None:
            return ["no hub answers"]
        letters = [f"a dead letter of {each['flow']} remains: {each['reason']}" for each in views.dead_letters(state)]
        return letters or [f"the status says: {problem}" for problem in status.status(state)["problems"]]

    def check(self) -> None:
        oracle = Oracle(self.layout, self.databases, self.agreed_rows(), self.world, self._decisions)
        for tag in filter(self.is_ordinary, list(oracle.steps)):
            try:
                oracle.check_row(tag)
                oracle.check_notes(tag)
            except Violation:
                for step in oracle.steps[tag]:
                    self.world.trace(f"history: {step}, by the {step.by} ({step.change.cause}): {step.after}")
                raise

    def is_ordinary(self, tag: str) -> bool:
        """A subclass has checks of its own for the other rows."""
        return not self.is_foreign(tag)


def _refused_moves(state: State, steps: Mapping[str, list[Step]]) -> set[str]:
    """Return the tags of the rows that have a dead letter after an overwritten move to a deleted parent."""
    refused = (each for each in views.dead_letters(state) if each["kind"] == "delivery" and each["entity"] in PARENTS)
    records = (state.bucket.get(f"{letter['entity']}:{letter['key']}") or {} for letter in refused)
    return {record["tag"] for record in records if "tag" in record and overwritten_move(steps, record["tag"])}


def _compare(system: str, found: Mapping[str, Any], wanted: Mapping[str, Any]) -> Iterator[str]:
    for name in {**wanted, **found}:
        if found.get(name) != wanted.get(name):
            yield f"{name} is {found.get(name)} in {system}, and {wanted.get(name)} in {SOURCE}"
