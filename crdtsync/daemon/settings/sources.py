"""Reads settings from a file, the environment and flags, and merges them over the defaults."""

from __future__ import annotations

import difflib
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from crdtsync.config import Config, ServeConfig, make_config, make_serve_config
from crdtsync.daemon.settings.parse import checked, from_text
from crdtsync.daemon.settings.service import EDGE_DEFAULTS, ServiceSettings, check_listeners
from crdtsync.daemon.settings.table import (
    OTHER_VARIABLES,
    PREFIX,
    REMOVED,
    SERVER,
    Setting,
    is_shared,
    settings,
    variable_of,
)
from crdtsync.errors import ConfigError, CrdtsyncError
from crdtsync.settings.removed import removed_setting
from crdtsync.support import utf8
from crdtsync.web.settings import WebSettings

DEFAULT = "default"
NOT_FOR_NODE = (*ServiceSettings.__struct_fields__, *WebSettings.__struct_fields__)
# For a Service named "crdtsync" or "crdtsync-data", Kubernetes injects variables such as CRDTSYNC_DATA_SERVICE_HOST
# into every pod. They are not settings.
KUBERNETES = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)\Z")


class Given(NamedTuple):
    """One value from one source, or the error that reading it caused."""

    name: str
    value: Any
    origin: str
    problem: ConfigError | None = None


class Effective(NamedTuple):
    """The merged and validated settings."""

    values: dict[str, Any]
    origins: dict[str, str]
    config: Config
    service: ServiceSettings
    server: dict[str, Any]  # keyword arguments for crdtsync.serve
    web: WebSettings = WebSettings()


def gather(
    file: Path | None = None, environment: Mapping[str, str] | None = None, flags: Mapping[str, str] | None = None
) -> list[Given]:
    """Return the values from the file, the environment and `flags`, lowest precedence first.

    `flags` maps setting names to text. Raises OSError if the file cannot be read.
    """
    return [
        *(from_file(file) if file is not None else ()),
        *from_environment(environment or {}),
        *(_read(settings()[name], text, f"flag {settings()[name].flag}") for name, text in (flags or {}).items()),
    ]


def effective(given: Iterable[Given]) -> Effective:
    """Merge and validate the settings. Raises a ConfigError that names the source of the invalid value."""
    values = {name: setting.default for name, setting in settings().items()}
    origins = dict.fromkeys(values, DEFAULT)
    for each in given:
        if each.problem is not None:
            raise each.problem
        values[each.name], origins[each.name] = each.value, each.origin
    if values["role"] == "edge":
        values |= {name: value for name, value in EDGE_DEFAULTS.items() if origins[name] == DEFAULT}
    try:
        service = ServiceSettings(**{name: values[name] for name in ServiceSettings.__struct_fields__}).validate()
        config = make_config(_for_node(values))
        server = _for_server(values)
        make_serve_config({**server, "admin": "unix:checked-later"})
        check_listeners(service, config)
        web = WebSettings(**{name: values[name] for name in WebSettings.__struct_fields__}).validate()
        web.check_node(config)
        for name in ("http_origins", "http_app", "login_keys"):
            if values[name] and not service.http:
                raise ConfigError(f"{name} needs the HTTP server.", hint='Set http, for example to "127.0.0.1:7420".')
    except ConfigError as error:
        raise _with_origins(error, origins) from None
    return Effective(values, origins, config, service, server, web)


def problems(given: Iterable[Given]) -> list[ConfigError]:
    """Return all errors in names and types or, if there are none, the first error in the merged settings."""
    given = list(given)
    found = [each.problem for each in given if each.problem is not None]
    if not found:
        try:
            effective(given)
        except ConfigError as error:
            found.append(error)
    return found


def _for_node(values: Mapping[str, Any]) -> dict[str, Any]:
    plain: dict[str, Any] = {"cluster": {}}
    for name, value in values.items():
        if name.startswith("cluster."):
            plain["cluster"][name.removeprefix("cluster.")] = value
        elif name not in NOT_FOR_NODE and not name.startswith(SERVER):
            plain[name] = value
    return plain


def _for_server(values: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: values[name if is_shared(name) else SERVER + name]
        for name in ServeConfig.__struct_fields__
        if (name if is_shared(name) else SERVER + name) in values
    }


def _with_origins(error: ConfigError, origins: Mapping[str, str]) -> ConfigError:
    """Return a copy of the error that also gives the source of each setting it mentions."""
    words = re.findall(r"[a-z_]+(?:\.[a-z_]+)?", error.message)
    named = dict.fromkeys(name for word in words for name in (word, SERVER + word))
    where = [f"{name}: {origins[name]}" for name in named if origins.get(name, DEFAULT) != DEFAULT]
    message = f"{error.message.rstrip('.')} ({'; '.join(where)})." if where else error.message
    return type(error)(message, hint=error.hint, changed=error.changed)


# ---- the file --------------------------------------------------------------------------------------------------------


def from_file(path: Path) -> Iterator[Given]:
    """Yield the settings in a TOML file. Raises OSError if it cannot be read."""
    try:
        text = utf8.decode(path.read_bytes())
        content = tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # also covers invalid UTF-8 and numbers with too many digits
        yield Given("", None, str(path), ConfigError(f"{path} is not valid TOML: {error}."))
        return
    for name, value in _flat(content):
        line = line_of(text, name)
        origin = f"{path}, line {line}" if line else str(path)
        setting = settings().get(name)
        if name in REMOVED:
            yield Given(name, value, origin, removed_setting(name, origin))
        elif setting is None:
            yield Given(name, value, origin, _unknown(f"{origin}: Unknown setting {name}.", name, settings()))
        else:
            yield _read(setting, value, origin)


def from_table(content: Mapping[str, Any], origin: str) -> Iterator[Given]:
    """Yield the known settings among typed values that have the layout of a settings file."""
    return (_read(settings()[name], value, origin) for name, value in _flat(content) if name in settings())


def _flat(content: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    for name, value in content.items():
        if isinstance(value, dict) and not (name in settings() and settings()[name].is_table):
            yield from ((f"{name}.{inner}", inner_value) for inner, inner_value in value.items())
        else:
            yield name, value


def line_of(text: str, name: str) -> int:
    """Return the 1-based line that sets `name` in a TOML text, or 0 if this simple search cannot find it."""
    table, _, last = name.rpartition(".")
    here = ""
    for number, line in enumerate(text.splitlines(), 1):
        if header := re.match(r"\s*\[\s*([^\[\]]+?)\s*\]", line):
            here = header[1].strip("\"'")
            if here.partition(".")[0] == name:
                return number
        key = re.match(r"\s*([^=#]+?)\s*=", line)
        if key is not None:
            spelled = re.sub(r"[\"'\s]", "", key[1])
            if (here, spelled) in ((table, last), ("", name)) or (not here and spelled == table):
                return number
    return 0


# ---- the environment, and one value ----------------------------------------------------------------------------------


def from_environment(environment: Mapping[str, str]) -> Iterator[Given]:
    """Yield the settings in the environment. An unknown variable that starts with CRDTSYNC_ is an error."""
    by_variable = {setting.variable: setting for setting in settings().values()}
    removed = {variable_of(name): name for name in REMOVED}
    for variable in sorted(environment):
        setting = by_variable.get(variable)
        if not variable.startswith(PREFIX) or variable in OTHER_VARIABLES:
            continue
        if setting is None and KUBERNETES.search(variable):
            continue
        if variable in removed:
            problem = removed_setting(removed[variable], f"environment variable {variable}")
            yield Given(variable, None, variable, problem)
        elif setting is None:
            message = f"The environment variable {variable} is not a known setting."
            yield Given(variable, None, variable, _unknown(message, variable, by_variable))
        else:
            yield _read(setting, environment[variable], f"environment variable {variable}")


def _read(setting: Setting, value: Any, origin: str) -> Given:
    """Parse one value. Variables and flags are text, whereas TOML values are already typed."""
    plain_text = origin.startswith(("flag ", "environment "))
    try:
        return Given(setting.name, (from_text if plain_text else checked)(setting, value), origin)
    except CrdtsyncError as error:
        return Given(setting.name, value, origin, ConfigError(f"{origin}: {error.message}"))


def _unknown(message: str, name: str, known: Iterable[str]) -> ConfigError:
    within_cluster = [f"cluster.{name}"] if f"cluster.{name}" in settings() else []
    near = within_cluster or difflib.get_close_matches(name, list(known), 1)
    hint = f"Did you mean {near[0]}?" if near else "`crdtsync config schema` lists all settings."
    return ConfigError(message, hint=hint)
