"""The operator's answer about the rows that a hub holds after a gap.

A row goes by the site that has the oracle's.  If the sites have each changed it, there may be none.  The operator then
takes a site that has its key, and corrects the other fields in the source once the preview has come true.  If that
site's row has a unique value that belongs to another row by now, no database can take both answers.  The operator then
does what the dead letters advise, and removes the cause by giving the row a spare value.
"""

from contextlib import contextmanager

import crdtsync
from crdtsync.devtools.hub_sim.held import answers, held_rows
from crdtsync.hub.kit.spelling import split_key
from crdtsync.hub.store.state import State
from tests.hub.randomised import commands, rows, subsets
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.questions import names_of
from tests.hub.randomised.setups import SQLITE
from tests.hub.randomised.statements import Id, Update

SPARE_STEP = 999  # no plan is so long, so its dice give values that no row has


class HeldRows:
    """`table_of(entity)` returns an invented table."""

    def __init__(self, trial, table_of):
        self._trial, self._table_of = trial, table_of
        self.promised = []  # in the form of a conflict's results
        self.inexact = []  # the entity and the tag of each row that no site had right
        self.clashes = []  # the site, table, tag, column and records of each such row that has another's unique value
        self._dice = Dice(trial.plan.seed, SPARE_STEP)

    def answer(self, question):
        trial, sides = self._trial, {}
        with self._state() as store:
            groups = self._groups(held_rows(store, question))
        found = {site: rows.read(site, trial.schema) for site in (trial.oracle, *trial.writers)}
        for tags, records in groups:
            side = self._side_for(records[0].entity, tags, records, found)
            for row in records:
                sides[row.id], preview = side, row.previews[side]
                trial.journal.note("", f"-- {row.record} {sorted(tags)} is held. {side} gives {preview}")
                results = {"": "deleted"} if preview is None else {"": "kept", **preview}
                self.promised += [{"record": row.record, "field": name, "value": results[name]} for name in results]
        for id, side in answers(question, sides):
            done = trial.hub.command("conflicts", "resolve", id, "--side", side, "--reason", "test", "--wait", 60)
            assert done.code == 0, done

    @contextmanager
    def _state(self):
        trial = self._trial
        if trial.setup.is_virtual:
            yield (trial.hub.of[trial.source] if trial.setup.has_nodes else trial.hub).store
        else:
            with crdtsync.connect(trial.hub.address) as client:
                yield State(client)

    def _groups(self, held):
        """Return tags with their held rows.  A tag can be under two keys, and a key can have had two tags."""
        groups = []
        for row in held:
            shown = (preview["tag"] for preview in row.previews.values() if preview and "tag" in preview)
            tags, records = {self._tag_of(row), *shown}, [row]
            for group in [each for each in groups if each[1][0].entity == row.entity and each[0] & tags]:
                groups.remove(group)
                tags, records = tags | group[0], group[1] + records
            groups.append((tags, records))
        return groups

    def _tag_of(self, row):
        if "tag" in row.values:
            return row.values["tag"]
        key = self._table_of(row.entity).key
        return split_key(row.key, len(key))[key.index("tag")] if "tag" in key else row.key  # from a unique index

    def _side_for(self, entity, tags, records, found):
        def rows_in(site):
            return [row for tag in sorted(tags) for row in self.rows_of(site, entity, tag, found)]

        trial = self._trial
        truth = rows_in(trial.oracle)
        deleting = [side for side in records[0].previews if all(row.previews[side] is None for row in records)]
        if deleting and not truth:  # a branch with a subset may have no say about a row that it has deleted
            return deleting[0]
        table = None if entity in trial.subsets.tables else self._table_of(entity)
        references = {name for each in (table.references if table else ()) for name in each.columns}
        unique = {name for group in (table.rules if table else ()) for name in group}

        def distance(site):
            own, side = rows_in(site), commands.system_of(trial, site)
            is_kept = any(row.previews[side] is not None for row in records)
            wrong = {
                name for mine, right in zip(own, truth, strict=False) for name in right if mine[name] != right[name]
            }
            has_other_parent = any(name in references or name.endswith("_id") for name in wrong)
            return len(own) != len(truth) or is_kept != bool(truth), has_other_parent, bool(wrong & unique), len(wrong)

        site = min(trial.writers, key=distance)
        if any(distance(site)):
            self.inexact += [(entity, tag) for tag in sorted(tags)]
            for tag in sorted(tags) if table else ():
                clashing = self._clashing_columns(site, table, tag, found)
                self.clashes += [(site, table, tag, column, {row.record for row in records}) for column in clashing]
        side = commands.system_of(trial, site)
        if len(rows_in(site)) < len(truth) and side in deleting and "hub" not in deleting:
            return "hub"  # a restore has taken the row from the only site that had it
        return side

    def _clashing_columns(self, site, table, tag, found):
        """Yield a column of each unique rule in which the site's row has the true values of another row."""
        oracle, tied = self._trial.oracle, {"tag", *table.key}.union(*(each.columns for each in table.references))
        others = {row["tag"] for row in found[oracle][table.name]} - {tag}
        for rule in table.uniques:
            columns = [table.columns[name] for name in rule]
            own = [rows.values_of(found[site], table, tag, each) for each in columns]
            true = ([rows.values_of(found[oracle], table, other, each) for each in columns] for other in others)
            if [None] not in own and own in true:
                yield from [each for each in columns if each.name not in tied][:1]

    def free_unique_values(self):
        """The previews of those values cannot come true.  `correct` enters the right ones later."""
        clashes, self.clashes = self.clashes, []
        for site, table, tag, column, records in clashes:
            site.run(statement := Update(table, [tag], {column.name: column.type.draw(self._dice)}).sql(site))
            self._trial.journal.note(site.name, f"{statement} -- the operator frees a unique value")
            void = [each for each in self.promised if each["record"] in records and each["field"] in names_of(column)]
            self.promised = [each for each in self.promised if each not in void]

    def rows_of(self, site, entity, tag, found):
        """Return a site's rows with that tag, in a form that is the same for all databases."""
        if entity in (divided := self._trial.subsets).tables:
            columns = {name: divided.values_of(site, entity, tag, name) for name in subsets.TABLES[entity].split()}
        else:
            table = self._table_of(entity)
            known = (each for each in table.columns.values() if each.is_predictable)
            columns = {each.name: rows.values_of(found[site], table, tag, each) for each in known}
        return sorted((dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)), key=repr)

    def correct(self):
        """Enter what the answers have left out.  The oracle gets the same statements, which may set off triggers."""
        trial, inexact, self.inexact = self._trial, self.inexact, []
        found = {site: rows.read(site, trial.schema) for site in (trial.oracle, trial.source)}
        for entity, tag in inexact:
            truth, own = (self.rows_of(site, entity, tag, found) for site in found)
            for right, mine in zip(truth[:1], own, strict=False):
                if wrong := {name: value for name, value in right.items() if value != mine[name]}:
                    for site in found:
                        site.run(statement := self._update(site, entity, tag, wrong))
                    trial.journal.note(trial.source.name, f"{statement} -- the operator's correction")

    def _update(self, site, entity, tag, values):
        if entity in self._trial.subsets.tables:
            return self._trial.subsets.correction(entity, tag, values)
        table = self._table_of(entity)
        if documents := [name for name in values if table.columns[name].type.declared(SQLITE) == "JSON"]:
            spelled = self._trial.oracle.read(table, documents, [tag])[0]  # `values` have sorted their members
            values = values | {name: spelled[name] for name in documents}
        columns = ((table.columns[name], value) for name, value in values.items() if not table.columns[name].formula)
        spelled = {each.name: Id(each.ids_of, value) if each.ids_of and value else value for each, value in columns}
        return Update(table, [tag], spelled).sql(site)
