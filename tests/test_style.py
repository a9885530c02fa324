"""The style guide, run: import arrows, a docstring a module, no file that nobody imports, functions that stay short."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import NamedTuple

import pytest

from crdtsync import hub

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "crdtsync"
GENERATED = PACKAGE / "transport" / "pb"

# Who may import whom, as ARCHITECTURE.md draws it.  A name stands for itself and all below it.
LEAVES = {"encryption", "errors", "config", "settings", "support", "version"}
KERNELS = LEAVES | {"kernels"}
CLOCKS = KERNELS | {"clocks", "membership"}
ROWS = CLOCKS | {"rows"}
DATATYPES = ROWS | {"datatypes"}
QUERY_CALLS = {"query.live", "query.request", "query.results"}  # without the engine
PUBLIC = DATATYPES | {"__init__", "access", "handles", "query", "node", "service", "client", "security", "sharing"}
ARROWS = {
    "errors": set(),
    "support": set(),
    "version": set(),
    "settings": {"errors"},
    "settings.keywords": {"config"},
    "config": {"errors", "settings.bounds", "settings.http_proxy", "settings.removed"},
    "listener": {"errors", "config", "support.extras", "support.portable"},
    "encryption": {"errors", "support.extras"},
    "_native": set(),
    "kernels": {"_native"},
    "clocks": KERNELS,
    "membership": CLOCKS,
    "rows": CLOCKS,
    "datatypes": ROWS,
    "handles": DATATYPES,
    "storage": DATATYPES,
    "replication": DATATYPES,
    "security": LEAVES | {"membership.workers"},
    "transport": KERNELS | {"security", "replication.messages", "rows.packed", "membership.records"},
    "backup": DATATYPES | {"storage"},
    "query": ROWS | {"storage.util.atomic_file"},
    "node": DATATYPES | {"handles", "query", "storage", "replication", "security", "transport", "backup"},
    "sharing": LEAVES | {"kernels"},
    "opening": LEAVES | {"node", "client"},
    "client": DATATYPES | QUERY_CALLS | {"handles", "security", "sharing", "transport.pb", "transport.loop"},
    "client.objects": DATATYPES | {"node", "transport.pb"},  # names the embedded Bucket in annotations only
    "access": DATATYPES | {"handles", "node", "security"},
    "service": DATATYPES
    | QUERY_CALLS
    | {
        "access",
        "handles",
        "node",
        "backup",
        "security",
        "sharing",
        "replication.peers",
        "transport.pb",
        "transport.addresses",
        "transport.descriptors",
        "transport.loop",
    },
    "__init__": LEAVES | QUERY_CALLS | {"node", "handles", "service", "client", "aio", "opening", "rows.columns"},
    "aio": {"node", "client", "opening", "settings"},
    "django": DATATYPES | {"client", "handles", "sharing"},
    "testing": LEAVES | {"__init__", "transport.memory"},
    "testing.connectors": LEAVES | {"__init__", "hub"},
    "files": LEAVES,
    "files.dump": PUBLIC | {"storage.util.atomic_file", "storage.wal.mmap_disk", "transport.pb"},
    # Of the store, the public API only. A view reads no store.
    "hub": LEAVES | {"listener", "__init__", "files", "query.views", "query.tokens", "query.descriptions"},
    "web": PUBLIC | {"listener", "hub", "replication.peers"},
    "redis": DATATYPES
    | {"access", "handles", "listener", "node", "query.descriptions", "security", "storage", "transport.descriptors"}
    | {"transport.loop"},
    "daemon": PUBLIC | {"listener", "hub", "redis", "web", "transport.descriptors", "storage.directory"},
    "daemon.sites": PUBLIC | {"daemon", "hub", "storage.directory", "storage.util.atomic_file", "transport"},
    "daemon.workers": PUBLIC | {"daemon", "hub", "storage.directory", "storage.filenames", "storage.util.atomic_file"},
    "cli": PUBLIC
    | {
        "backup",
        "daemon",
        "devtools",
        "doctor",
        "files",
        "hub",
        "redis.importer",
        "transport",
        "replication.peers",
        "storage.directory",
        "storage.compaction",
        "storage.integrity.check",
        "storage.util.atomic_file",
        "storage.wal.mmap_disk",
    },
    "devtools": PUBLIC | {"daemon", "hub", "testing", "transport", "replication.messages", "replication.peers"},
    "devtools.sim": DATATYPES
    | {"handles", "replication", "storage", "transport.wire", "transport.base", "transport.field_codecs"},
    "devtools.hub_sim": PUBLIC | {"hub", "testing", "backup", "storage", "replication", "transport"},
    # It measures the store alone too, and runs many invited sites in one process.
    "devtools.bench": PUBLIC | {"listener", "storage", "hub", "daemon", "security.invitations"},
    "doctor": PUBLIC | {"daemon", "storage", "transport", "web.settings"},
    "__main__": {"cli"},
}
# A folder of the hub imports only those before it, also under `TYPE_CHECKING` and in functions.
# The modules at the top, which define a connector, belong to the first.
HUB_LAYERS = [
    "kit", "tasks", "store", "mapping", "connectors", "config", "records",
    "rules", "stages", "relay", "commerce", "operations", "schema", "safety", "runtime",
]  # fmt: skip
# The same holds for the folders of `stages`.
STAGE_LAYERS = [
    "merge", "edits", "commit", "tracing", "core", "kept",
    "partitions", "gate", "inbound", "outbound", "derived", "sagas",
]  # fmt: skip
# Below the engine there is no world: time and randomness are passed in.
BANNED = {"replication": {"asyncio", "time", "os", "random", "socket", "threading"}}
# `import crdtsync` and what embeds it stay light.
HEAVY = {
    "numpy": {"rows.columns", "hub.connectors.delta.rows"},  # the first bulk call loads the former
    "grpc": {"transport", "security", "service", "client", "devtools.bench"},
    "grpc_health": {"service"},
    "grpc_reflection": {"service"},
    "cryptography": {"security", "hub.store.pii", "testing.identity_provider"},
    "jwt": {"access.provider", "access.key_set", "testing.identity_provider"},
    "lupa": {"redis.scripts.interpreter"},
    "django": {"django"},
    "click": {"cli"},
    "rich": {"cli", "devtools.demo"},
    "opentelemetry": {"hub.stages.tracing.tracer", "hub.stages.tracing.inbound", "hub.stages.tracing.outbound"},
    "prometheus_client": {"web"},
    "pytest": {"testing.plugin", "testing.connectors"},
    "psutil": {"devtools.bench", "devtools.demo.worker", "support.portable.host", "support.portable.socket_owners"},
    "hdrh": {"devtools.bench"},
}

LONGEST_FUNCTION = 70  # lines without the docstring


class Syntax(NamedTuple):
    """What the rules need of a module, so that it is parsed once."""

    docstring: str | None
    imports: list[ast.Import | ast.ImportFrom]
    function_lines: list[tuple[str, int]]


@cache
def modules() -> list[Path]:
    return sorted(path for path in PACKAGE.rglob("*.py") if GENERATED not in path.parents)


@cache
def dotted(path: Path) -> str:
    parts = path.relative_to(PACKAGE).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] in ("__init__", "__main__") and len(parts) > 1 else parts)


@cache
def syntax(path: Path) -> Syntax:
    tree = ast.parse(path.read_text())
    nodes = list(statements(tree))
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return Syntax(
        docstring=ast.get_docstring(tree),
        imports=[node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)],
        function_lines=[(node.name, function_lines(node)) for node in functions],
    )


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Like `ast.walk`, without the expressions, which are most of a tree."""
    for block in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, block, ()):
            yield child
            yield from statements(child)


@cache
def imports(path: Path) -> list[tuple[str, str]]:
    return list(imported(path))


def imported(path: Path) -> Iterator[tuple[str, str]]:
    """(kind, module) of every import in a file: ("ours", "storage.journal") or ("theirs", "grpc")."""
    for node in syntax(path).imports:
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif node.level == 0:
            base = node.module or ""
            ours = base.split(".")[0] == "crdtsync"
            is_package = ours and (PACKAGE / Path(*base.split(".")[1:]) / "__init__.py").exists()
            names = [f"{base}.{alias.name}" if is_package else base for alias in node.names]
        else:
            raise AssertionError(f"{path}: relative imports hide the arrows")
        for name in names:
            if name.split(".")[0] == "crdtsync":
                yield "ours", _module_of(name.removeprefix("crdtsync").removeprefix("."))
            else:
                yield "theirs", name


@cache
def _module_of(name: str) -> str:
    """A name right in the package that is no module is one of its public names."""
    top = PACKAGE / name.split(".")[0]
    return name if name and (top.is_dir() or top.with_suffix(".py").exists() or name == "_native") else "__init__"


def covered(name: str, allowed: set[str]) -> bool:
    return any(name == entry or name.startswith(entry + ".") for entry in allowed)


def test_imports_follow_the_arrows() -> None:
    for path in modules():
        check_arrows(path)


def check_arrows(path: Path) -> None:
    me = dotted(path).split(".")[0]
    within = ".".join(dotted(path).split(".")[:2])
    assert me in ARROWS, f"{path}: a new top-level module needs its arrows here and in ARCHITECTURE.md"
    for kind, name in imports(path):
        if kind == "theirs":
            assert name.split(".")[0] not in BANNED.get(me, set()), f"{path} imports {name}: pass it in instead"
            may = HEAVY.get(name.split(".")[0], {me})
            assert covered(dotted(path), may), f"{path} imports {name}, which must stay out of it"
        else:
            may = ARROWS.get(within, ARROWS[me])
            assert name.split(".")[0] == me or covered(name, may), f"{path} imports crdtsync.{name}"


@cache
def hub_imports() -> dict[str, set[str]]:
    """Return, for each module of the hub, what it imports of the hub.  The names are those below `crdtsync.hub`.

    `hub/__init__.py` is left out, since it only lists the public names, which it loads on first use.
    """
    paths = {dotted(path): path for path in modules() if dotted(path).startswith("hub.")}
    public = {f"hub.{name}": module for module, names in hub._MODULES.items() for name in names}

    def module_of(name: str) -> str:
        """A name in a package that is no module comes from that package's `__init__.py`."""
        if name in public:
            return public[name]
        package = name.rpartition(".")[0]
        return (package if name not in paths and package in paths else name).removeprefix("hub.")

    return {
        module_of(module): {
            module_of(name) for kind, name in imports(path) if kind == "ours" and covered(name, {"hub"})
        }
        for module, path in paths.items()
    }


@cache
def hub_layer(name: str) -> tuple[int, int]:
    folder, *inner = name.split(".")
    if not (PACKAGE / "hub" / folder / "__init__.py").exists():
        return 0, 0
    assert folder in HUB_LAYERS, f"crdtsync.hub.{folder} needs a place in HUB_LAYERS."
    return HUB_LAYERS.index(folder), STAGE_LAYERS.index(inner[0]) if folder == "stages" and inner else 0


def imports_through_recovery(module: str) -> set[str]:
    """Return a module's imports, with those of `recovery/` in the place of its modules."""
    found = set[str]()
    for name in hub_imports()[module]:
        found |= imports_through_recovery(name) if name.startswith("recovery") else {name}
    return found


def test_the_hubs_folders_import_in_one_direction() -> None:
    """The recovery has parts for several stages, and each of its modules is in the layer of those that import it."""
    assert not [
        f"{module} imports {name}, itself or through the recovery"
        for module in hub_imports()
        if not module.startswith("recovery")
        for name in imports_through_recovery(module)
        if hub_layer(name) > hub_layer(module)
    ]


def test_no_modules_import_each_other_in_a_cycle() -> None:
    """Imports under `TYPE_CHECKING` and inside functions count too."""
    paths = {dotted(path): path for path in modules() if path.name != "__main__.py"}

    def module_of(name: str) -> str:
        """A name in a package that is no module comes from that package's `__init__.py`."""
        return name if name in paths or name.endswith("_native") else name.rpartition(".")[0]

    graph = {me: {module_of(name) for kind, name in imports(path) if kind == "ours"} for me, path in paths.items()}
    graph["hub"] = set()  # as in `hub_imports`, which follows its public names to their modules
    for module, names in hub_imports().items():
        graph[f"hub.{module}"] |= {f"hub.{name}" for name in names}
    assert "node.query_source" in graph["node.node"]  # which only a function imports
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        cycle = " imports ".join(reversed(error.args[1]))
        pytest.fail(f"{cycle}. Move the type down, or take a small protocol.")


def test_every_module_says_its_idea() -> None:
    assert not [path for path in modules() if not syntax(path).docstring and path.read_text().strip()]


def test_no_module_is_forgotten() -> None:
    """Every module is imported by another, is an entry point, or is named where it is started from."""
    known = {name for path in modules() for kind, name in imports(path) if kind == "ours"}
    known |= {name[: dot.start()] for name in known for dot in re.finditer(r"\.", name)}  # and their packages
    text = "\n".join(path.read_text() for path in [*modules(), ROOT / "pyproject.toml"])
    for path in modules():
        name = dotted(path)
        used = name in known or f"crdtsync.{name}" in text
        entry = path.name in ("__init__.py", "__main__.py") or path.parent.name == "commands" or "pyinstaller" in name
        assert used or entry, f"nobody imports {path}"


def test_nothing_depends_on_the_standard_executor() -> None:
    """It refuses work once the main thread has ended; `crdtsync.support.threads` does not."""
    exempt = {"support.threads", "devtools.bench"}
    pattern = re.compile(r"asyncio\.to_thread|ThreadPoolExecutor|run_in_executor\(None")
    users = [dotted(path) for path in modules() if pattern.search(path.read_text())]
    assert not [name for name in users if not covered(name, exempt)], "use crdtsync.support.threads"


def function_lines(node: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    first = node.body[0]
    start = first.end_lineno if ast.get_docstring(node) and first.end_lineno else node.lineno
    return (node.end_lineno or start) - start


def test_functions_stay_short() -> None:
    assert not [
        f"{path}: {name} has {lines} lines"
        for path in modules()
        for name, lines in syntax(path).function_lines
        if lines > LONGEST_FUNCTION
    ]
