"""The modules of `crdtsync.node` import each other in one direction only."""

import ast
from graphlib import TopologicalSorter
from pathlib import Path

import crdtsync.node

FOLDER = Path(crdtsync.node.__file__).parent
MODULES = {
    ".".join(path.relative_to(FOLDER.parents[1]).with_suffix("").parts).removesuffix(".__init__"): path
    for path in FOLDER.rglob("*.py")
}


def imported_by(path):
    """Also for type checking only, and inside functions."""
    for statement in ast.walk(ast.parse(path.read_text())):
        if isinstance(statement, ast.Import):
            yield from (alias.name for alias in statement.names)
        elif isinstance(statement, ast.ImportFrom):
            names = [f"{statement.module}.{alias.name}" for alias in statement.names]
            yield from (name if name in MODULES else statement.module for name in names)


def test_there_is_no_import_cycle():
    imports = {name: MODULES.keys() & imported_by(path) for name, path in MODULES.items()}
    assert "crdtsync.node.query_source" in imports["crdtsync.node.node"]  # which only a function imports
    TopologicalSorter(imports).prepare()  # its CycleError lists the modules
