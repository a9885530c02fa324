"""Every import path, Python name, command and option that the manual shows exists.  Those are what a release promises.

To list what has gone since a release, name a checkout of it: `python -m tests.test_manual FOLDER`.
"""

import ast
import inspect
import pkgutil
import re
import sys
from pathlib import Path

import click
import pytest

from crdtsync.cli.main import crdtsync as command_line
from crdtsync.config import ConnectConfig
from crdtsync.daemon.settings.table import OTHER_VARIABLES, settings

ROOT = Path(__file__).parent.parent
FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
GENERATED = re.compile(r"<!-- generated: \w+ (\S+)(.*?)<!-- end -->", re.DOTALL)
# Files, loggers, span attributes, metafields and the like, whose names also start with "crdtsync."
NOT_PYTHON = {
    "attempt", "attributes", "audit", "batch", "catalogue", "connectors", "correlation_id", "created", "entity", "flow",
    "log", "mode", "notes", "origin", "outcome", "parent_sku", "shop", "system", "v1", "writing",
}  # fmt: skip
# The sections of the Python reference whose tables list members, and the class or module that has them.
OWNERS = {
    "Node": "crdtsync.Node",
    "Bulk calls": "crdtsync.Bucket",
    "Client": "crdtsync.Client",
    "Shared directories": "crdtsync.SharedStore",
    "Hub": "crdtsync.hub",
    "Catalogue": "crdtsync.hub.connector.Catalogue",
    "Contract tests": "crdtsync.testing.connectors",
    **{name: f"crdtsync.hub.{name}" for name in ("Event", "Page", "Request", "Receipt", "Write", "Result", "Problem")},
}


def pages(root):
    """The upgrade guide is left out, since it names what has gone."""
    paths = [root / "README.md", *sorted(root.glob("docs/**/*.md"))]
    return [path.read_text() for path in paths if path.name != "upgrading.md"]


def spans(text):
    return re.findall(r"`([^`]+)`", FENCED.sub("", text))


def imported_names(text):
    for language, code in FENCED.findall(text):
        for node in ast.walk(ast.parse(code)) if language == "python" else ():
            if isinstance(node, ast.ImportFrom):
                yield from (f"{node.module}.{each.name}" for each in node.names)
            elif isinstance(node, ast.Attribute):
                yield ast.unparse(node)


def members(reference):
    """A generated table names its owner.  The others belong to the owner of their section."""
    for owner, rows in GENERATED.findall(reference):
        yield from (f"{owner}.{name}" for name in re.findall(r"^\| `(\w+)", rows, re.MULTILINE))
    reference = GENERATED.sub("", reference)
    for heading, section in re.findall(r"^#+ ([^\n]+)\n(.*?)(?=^#|\Z)", FENCED.sub("", reference), re.M | re.S):
        if heading in OWNERS and (first_table := re.search(r"(^\|.*\n)+", section, re.MULTILINE)):
            for cell in re.findall(r"^\|([^|]*)", first_table[0], re.MULTILINE):
                yield from (f"{OWNERS[heading]}.{name}" for name in re.findall(r"`(\w+)(?:\([^`]*)?`", cell))


def exists(name):
    try:
        pkgutil.resolve_name(name)
    except AttributeError:  # only instances have the attributes that a constructor sets
        owner, _, last = name.rpartition(".")
        kinds = getattr(pkgutil.resolve_name(owner), "__mro__", ()) if exists(owner) else ()
        return any(last in kind.__init__.__code__.co_names for kind in kinds if inspect.isfunction(kind.__init__))
    return True


def missing_names(root):
    names = set(members((root / "docs/reference/python-api.md").read_text()))
    for text in pages(root):
        names.update(imported_names(text), spans(text))
    dotted = (re.match(r"(?:python3? -m )?(crdtsync\.(\w+)(\.\w+)*)", name) for name in names)
    return sorted({found[1] for found in dotted if found and found[2] not in NOT_PYTHON and not exists(found[1])})


def command_lines(text):
    """The reference of commands has the options in a table below each heading."""
    shell = [code for language, code in FENCED.findall(text) if language in ("sh", "")]
    for code in (*shell, *(span.replace("\n", " ") for span in spans(text))):
        plain = re.sub(r"""'[^'\n]*'|"[^"\n]*"| #.*""", " TEXT", code.replace("\\\n", " "))
        yield from re.findall(r"(?:^|\$\(|[|&;] |bin/)crdtsync ([^\n|&;$)]+)", plain, re.MULTILINE)
    for line, section in re.findall(r"^### `crdtsync ([^`]+)`\n(.*?)(?=^#|\Z)", text, re.MULTILINE | re.DOTALL):
        yield " ".join([line, *re.findall(r"^\| `(?:-\w, )?(--[\w-]+)", section, re.MULTILINE)])


def unknown_words(line):
    command, path, words = command_line, "crdtsync", line.partition(" -- ")[0].split()
    while isinstance(command, click.Group) and words and re.fullmatch(r"[a-z][a-z-]*", words[0]):
        path += f" {words[0]}"
        command = command.get_command(click.Context(command), words.pop(0))
        if command is None:
            return [path]
    if command.context_settings.get("ignore_unknown_options"):  # it passes them on
        return []
    known = {"--help", *(name for each in command.params for name in (*each.opts, *each.secondary_opts))}
    return [f"{path} {name}" for name in re.findall(r"(?<!\S)--[a-z][\w-]*", " ".join(words)) if name not in known]


def missing_commands(root):
    return sorted({word for text in pages(root) for line in command_lines(text) for word in unknown_words(line)})


def missing_settings(root):
    of_node, _, of_client = (root / "docs/reference/settings.md").read_text().partition("\n## Client\n")
    row = re.compile(r"^\| `(?!crdtsync\.)([\w.]+)` \|", re.MULTILINE)
    gone = set(row.findall(of_node)) - set(settings())
    return sorted(gone | set(row.findall(of_client)) - {*ConnectConfig.__struct_fields__, *OTHER_VARIABLES})


CHECKS = [missing_names, missing_commands, missing_settings]


@pytest.mark.parametrize("missing", CHECKS)
def test_what_the_manual_shows_exists(missing):
    assert missing(ROOT) == []


def test_what_has_gone_is_found(tmp_path):
    (tmp_path / "docs/reference").mkdir(parents=True)
    (tmp_path / "README.md").write_text(
        "Call `crdtsync.open(path)` or `crdtsync.shut()`, and run `crdtsync hub fly`.\n"
        "```python\nfrom crdtsync.nowhere import thing\n```\n```sh\ncrdtsync get a --node b \\\n  --fast\n```\n"
    )
    (tmp_path / "docs/reference/python-api.md").write_text(
        "## Node\n| `config`, `get(key)`, `fetch(key)` | |\n\n"
        "<!-- generated: members crdtsync.Client -->\n| `close()` | |\n| `dial()` | |\n<!-- end -->\n"
    )
    (tmp_path / "docs/reference/settings.md").write_text("| `name` |\n| `colour` |\n\n## Client\n| `timeout` |\n")
    assert [missing(tmp_path) for missing in CHECKS] == [
        ["crdtsync.Client.dial", "crdtsync.Node.fetch", "crdtsync.nowhere.thing", "crdtsync.shut"],
        ["crdtsync get --fast", "crdtsync hub fly"],
        ["colour"],
    ]


if __name__ == "__main__":
    print(*(name for missing in CHECKS for name in missing(Path(sys.argv[1]))), sep="\n")
