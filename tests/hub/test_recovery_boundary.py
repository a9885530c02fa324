"""At most four files outside `hub/recovery/` know that a gap is open.

A file knows it if it names the stored rows, or uses a function of the recovery that reads them, however indirectly, and
returns something.  It learns nothing from one that returns nothing.  Of the other functions, two kinds are allowed
everywhere: those that return a reason to wait, and those in `RESULTS`.

The time of the last restore does not count.  It stays for ever, and so does not say whether a recovery is under way.
"""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from crdtsync import hub

HUB = Path(hub.__file__).parent
KNOWING = {
    "operations/reconcile.py",  # it leaves a table to the recovery
    "rules/migrations/keyless_copies.py",  # a restored table has not lost a column by a migration
    "runtime/plan/sources.py",  # it predicts whether the log or a comparison will find a deletion
    "stages/inbound/returned_counters.py",  # a restored table that lacks a counter has not emptied it
}
CHECKER = "stages/commit/gap_invariants.py"  # only tests run it, and it decides nothing
STORED = {"GAPS", "OUTDATED", "LOST_SINCE", "OpenGap"}
SILENT = {"None", "Steps[None]", "Reason | None"}
# These return the recovery's own work, which the caller carries out or shows.
RESULTS = {
    # a stand-in for an ordinary part, or a step that the recovery runs itself
    "reader.for_page", "reader.take", "reused_ids.with_searches",
    "rounds.of", "rounds.unusual", "rounds.watch", "rounds.is_early", "rounds.awaits_writes",
    "log_order.await_log_before_scan", "held_levels.compare_held_levels",
    "rounds.is_urgent", "rounds.pass_for", "gaps.screen", "held_question.step",
    # its verdict on the rows, links or dropped column that it is handed
    "rows.unechoed_updates", "loaded_rows.is_lost_row", "undated.asks",
    "undated.without_compared_marks", "reused_ids.pair_newcomers", "questions.about_missing",
    "lost_time.time_of_document", "older_dumps.may_explain_drop",
    "lost_time.undated_since", "open_gaps.shared_form",
    # a finished entry for operators
    "reports.state_of", "reports.phase_of", "reports.about_hub", "older_dumps.risks_of_copying",
}  # fmt: skip


def names_in(node: ast.AST) -> set[str]:
    fields = {ast.Name: "id", ast.Attribute: "attr", ast.alias: "name"}
    return {getattr(each, fields[type(each)]) for each in ast.walk(node) if type(each) in fields}


@cache
def questions() -> dict[str, set[str]]:
    """Return, by module of the recovery, the functions and methods whose results depend on the stored rows."""
    functions = [
        (path.stem, node.name, names_in(node))
        for path in (HUB / "recovery").glob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.FunctionDef) and node.returns and ast.unparse(node.returns) not in SILENT
    ]
    found: dict[str, set[str]] = {module: set() for module, _, _ in functions}
    imported = {module: modules_used((HUB / "recovery" / f"{module}.py").read_text()) | {module} for module in found}
    while new := [
        (module, name)
        for module, name, used in functions
        if name not in found[module] and used & STORED.union(*(found.get(each, ()) for each in imported[module]))
    ]:
        for module, name in new:
            found[module].add(name)
    return found


def modules_used(text: str) -> set[str]:
    """Return the modules of the recovery that a file imports.  `Source.gaps` gives one without an import."""
    lists = re.findall(r"hub\.recovery import (\([^)]*\)|.*)", text)
    names = re.findall(r"hub\.recovery\.(\w+)", text) + re.findall(r"\w+", " ".join(lists))
    return {*names, *re.findall(r"\._?(gaps)\b", text)}


def knowledge_in(text: str) -> set[str]:
    asked = {(module, name) for module in modules_used(text) for name in questions().get(module, ())}
    stored = STORED if "recovery" in text else {"GAPS"}  # the others are defined there
    telling = stored | {name for module, name in asked if name[0] != "_" and f"{module}.{name}" not in RESULTS}
    return telling & names_in(ast.parse(text)) if any(name in text for name in telling) else set()


def test_at_most_four_files_know_that_a_gap_is_open():
    paths = set(HUB.rglob("*.py")) - {*(HUB / "recovery").glob("*.py"), HUB / "store/state.py"}  # which names all keys
    found = {path.relative_to(HUB).as_posix(): names for path in paths if (names := knowledge_in(path.read_text()))}
    found.pop(CHECKER, None)
    assert not {path: names for path, names in found.items() if path not in KNOWING}, "Move this into recovery/."
    assert found.keys() == KNOWING and len(KNOWING) <= 4


def test_every_allowed_result_still_depends_on_a_gap():
    assert not RESULTS - {f"{module}.{name}" for module, names in questions().items() for name in names}


@pytest.mark.parametrize(
    "text",
    [
        "store.rows.get(state.GAPS + flow)",
        "from crdtsync.hub.recovery.open_gaps import open_gap as look",
        "from crdtsync.hub.recovery import cascades\ncascades.has_unread_cascade(store, flows)",
        "source.gaps.holds_writes(route)",
    ],
)
def test_a_sixth_file_would_be_found(text):
    assert knowledge_in(text)
