"""The six laws.  Each function yields (the pair's number, the law, what is wrong).  None stands for the whole run."""

import re
from collections import defaultdict
from typing import NamedTuple

from crdtsync.hub.operations import views
from tests.hub.cases.expectations import texts_of
from tests.hub.cases.sites import ORPHAN, within_subset

UNLOGGED = "has lost, and is not in the conflict log"


class Failure(NamedTuple):
    law: int
    text: str


def difference(expected, found):
    """Describe how one list of rows differs from another."""
    missing, surplus = list(expected), []
    for row in found:
        missing.remove(row) if row in missing else surplus.append(row)
    texts = []
    for row in missing:
        name = f"{row['table']} {row['label']!r}"
        alike = (each for each in surplus if (each["table"], each["label"]) == (row["table"], row["label"]))
        if other := next(alike, None):
            surplus.remove(other)
            columns = [column for column in row | other if row.get(column, ...) != other.get(column, ...)]
            texts += [f"{name} has {each} {other.get(each, ...)!r} for {row.get(each, ...)!r}" for each in columns]
        else:
            texts.append(f"{name} is missing")
    return ", ".join(texts + [f"{row['table']} {row['label']!r} is surplus" for row in surplus])


def _share(site, office_rows, own_rows):
    """Return the rows that a site should have, and those that it has."""
    if not site.has_subset:
        return office_rows, own_rows
    orphans = [row for row in own_rows if row.get("item") == ORPHAN and row in office_rows]
    return within_subset(office_rows), [row for row in own_rows if row not in orphans]


def unequal_databases(rows):
    (_, office), *others = rows.items()
    for site, found in others:
        for number in sorted(office.keys() | found.keys(), key=str):
            expected, own = _share(site, office.get(number, []), found.get(number, []))
            if expected != own:
                yield number, 1, f"unlike in the office, in the {site.name} {difference(expected, own)}"


def differing(rows):
    return {number for number, _, _ in unequal_databases(rows)}


def unfinished_work(operator, store):
    """Yield the dead letters, and the questions that stay open or that no incident and no clash of keys explains."""
    for each in views.dead_letters(store):
        yield operator.pair_about(each), 1, f"{each['key']} is a dead letter of {each['flow']}: {each['reason']}"
    for each in views.conflict_log(store, status="open"):
        yield operator.pair_about(each), 1, f"a question of the kind {each['kind']} stays open: {each['reason']}"
    for each in operator.other_questions:
        yield operator.pair_about(each), 4, f"a question of the kind {each['kind']} is asked: {each['reason']}"
    for number in operator.needless:
        yield number, 4, "the hub asks about a row for which it has proof"
    for number in operator.stalled:
        yield number, 4, "a row that is not held has waited for the answer"


def hidden_by_status(found, rows, questions):
    """Yield what a status that says `healthy` should have mentioned.  Call it once nothing changes any more."""
    if found["state"] == "healthy":
        yield from ((number, 1, f"the status is healthy, but {text}") for number, _, text in unequal_databases(rows))
    if questions and (found["healthy"] or found["state"] == "healthy"):
        yield None, 1, "the status is healthy, but a question is open"


def wrong_results(run, truth, rows):
    office = next(iter(rows.values()))
    law = 4 if run.setting.incident != "none" else 3 if run.setting.overlaps else 2
    for pair in run.pairs:
        found = office.get(pair.number, [])
        if found not in truth[pair.number] and pair.number not in run.operator.misled:
            yield pair.number, law, difference(truth[pair.number][0], found)


def unlogged_edits(run, rows, conflicts):
    """Yield the edits that have lost without an entry in the conflict log."""
    office, logged = next(iter(rows.values())), defaultdict(list)
    for conflict in conflicts:
        values = [side["value"] for side in conflict["sides"]]
        for number in set(re.findall(r"\bp(\d+) ", str(values))):
            logged[int(number)] += values
        if not any(values):  # a null has lost to a deletion, so no value names the pair
            logged[run.operator.pair_about(conflict)] += values
    for number, edits in run.expectations.edits().items():
        for column, value in sorted(edits - texts_of(office.get(number, [])), key=str):
            if str(value) not in str(logged[number]) and number not in run.operator.asked | run.operator.discarded:
                yield number, 3, f"the {column} {value!r} {UNLOGGED}"


def changed_rows(agreed, rows):
    for site, pairs in agreed.items():
        for number, before in pairs.items():
            if (found := rows[site].get(number, [])) != before:
                yield number, 5, f"all had agreed, and then in the {site.name} {difference(before, found)}"


def miscounted(amounts, site):
    """Yield the counters of one database that have none of their pair's `amounts`."""
    for number, rows in site.rows().items():
        for row in rows if number in amounts else ():
            if "quantity" in row and row["quantity"] not in amounts[number]:
                right = " or ".join(map(str, sorted(amounts[number])))
                wrong = f"{row['table']} {row['label']!r} has quantity {row['quantity']} for {right}"
                yield number, 6, f"after a commit, in the {site.name} {wrong}"
