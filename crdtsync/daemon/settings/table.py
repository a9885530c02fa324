"""The table of all settings, with their TOML names, environment variables, flags and descriptions.

The table is derived from the settings structs. A description is the comment next to the field and a section is a `# --
heading` comment, so each setting is defined in one place. The description of a duration must start with "seconds" or
"s": that is what enables unit suffixes such as "500ms".
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from typing import Any, NamedTuple, get_origin

import msgspec

from crdtsync.config import ClusterSettings, Config, ServeConfig
from crdtsync.daemon.settings.service import START_DEFAULTS, ServiceSettings
from crdtsync.settings.removed import OF_BUILD, OF_NODE, OF_SERVER
from crdtsync.web.settings import WebSettings

PREFIX = "CRDTSYNC_"
SERVER = "server."  # the TOML table with the limits of the client and admin services
REMOVED = (*OF_NODE, *OF_BUILD, *(SERVER + name for name in OF_SERVER))
# Variables that are not settings. They select the settings file, or options of client commands.
OTHER_VARIABLES = {
    "CRDTSYNC_CONFIG": "TOML settings file, like `--config`",
    "CRDTSYNC_NODE": "node to connect to, like `--node`; separate several with commas",
    "CRDTSYNC_BUCKET": "bucket, like `--bucket`",
    "CRDTSYNC_TOKEN": "bearer token for access control",
    "CRDTSYNC_TOKEN_FILE": "file with a bearer token, like `--token-file`",
    "CRDTSYNC_INVITE": "invitation of a site, like `start --invite`",
    "CRDTSYNC_DATABASE": "URL of a site's database, like `start --database`",
    "CRDTSYNC_TIMEOUT": "request timeout, like `--timeout`",
    "CRDTSYNC_OUTPUT": "output format, like `--output`",
}


def variable_of(name: str) -> str:
    return PREFIX + name.upper().replace(".", "__")


def flag_of(name: str) -> str:
    return "--" + name.replace(".", "-").replace("_", "-")


class Setting(NamedTuple):
    """One setting."""

    name: str  # the TOML name: "table.key" for a setting in a table
    type: Any
    default: Any
    meaning: str
    section: str

    @property
    def variable(self) -> str:
        """Return the name of the environment variable."""
        return variable_of(self.name)

    @property
    def flag(self) -> str:
        """Return the command-line flag."""
        return flag_of(self.name)

    @property
    def unit(self) -> str:
        """Return "bytes", "seconds" or ""."""
        if self.type is int and "bytes" in self.name:
            return "bytes"
        return "seconds" if self.type in (int, float) and re.match(r"(s|[Ss]econds)\b", self.meaning) else ""

    @property
    def description(self) -> str:
        """Return the description with a leading "s" spelled out as "seconds"."""
        return re.sub(r"^s\b", "seconds", self.meaning)

    @property
    def kind(self) -> str:
        """Return the name of the value's type, for messages."""
        plain = {int: "integer", float: "number", bool: "boolean", str: "text", bool | None: "boolean or none"}
        return "table" if self.is_table else plain.get(self.type, "list of texts")

    @property
    def is_table(self) -> bool:
        """Return whether the value is a table whose keys the user chooses."""
        return get_origin(self.type) is dict


@cache
def settings() -> dict[str, Setting]:
    """Return every setting by name, in the order of the structs."""
    found = [
        *_of(ServiceSettings),
        *_of(WebSettings),
        *_of(Config),
        *_of(ClusterSettings, "cluster.", "cluster-wide (must match on all members)"),
        *(setting for setting in _of(ServeConfig, SERVER) if not is_shared(setting.name.removeprefix(SERVER))),
    ]
    return {setting.name: setting for setting in found}


def is_shared(name: str) -> bool:
    """Return whether a ServeConfig field takes its value from the top-level setting of the same name."""
    return name in ("serve", "admin", "insecure") or name.startswith("tls_")


def _of(struct: type[msgspec.Struct], within: str = "", section: str = "") -> Iterator[Setting]:
    documented = comments(struct)
    for field in msgspec.structs.fields(struct):
        if field.type is not ClusterSettings:
            meaning, heading = documented.get(field.name, ("", ""))
            built_in = field.default_factory() if callable(field.default_factory) else field.default
            default = START_DEFAULTS.get(within + field.name, built_in)
            heading = section or (f"gRPC server: {heading}" if within == SERVER else heading)
            yield Setting(within + field.name, field.type, default, meaning, heading)


def comments(struct: type) -> dict[str, tuple[str, str]]:
    """Return {field: (comment, section heading)} from a struct's source, or {} if only bytecode is installed."""
    try:
        lines = _source_of(struct)
    except OSError:
        return {}
    (body,) = (node.body for node in ast.parse("\n".join(lines)).body if isinstance(node, ast.ClassDef))
    fields = {node.end_lineno: node.target.id for node in body if _is_field(node)}  # type: ignore[attr-defined]
    return dict(_comments(lines, fields))


def _source_of(struct: type) -> list[str]:
    """Return a top-level class's lines. For a class, `inspect` parses its whole module, which delays every start."""
    module, _ = inspect.findsource(sys.modules[struct.__module__])
    first = next(number for number, line in enumerate(module) if re.match(rf"class {struct.__name__}\b", line))
    body = takewhile(lambda line: line[0] in " )\n", module[first + 1 :])
    return "".join([module[first], *body]).rstrip().splitlines()


def _is_field(node: ast.stmt) -> bool:
    return isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name)


def _comments(lines: list[str], fields: dict[int | None, str]) -> Iterator[tuple[str, tuple[str, str]]]:
    section, name, meaning = "", "", ""
    for number, line in enumerate(lines, 1):
        text = line.strip()
        if number not in fields and text.startswith("# ") and not text.startswith("# -- "):
            meaning += " " + text[2:]  # continues the previous line's comment
            continue
        if name:
            yield name, (meaning, section)
        section = text[5:] if text.startswith("# -- ") else section
        name, meaning = fields.get(number, ""), line.partition("  # ")[2]
    if name:
        yield name, (meaning, section)
