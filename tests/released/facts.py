"""The released interface other than Python members, as {section: {name: [facts]}}.  A released fact must stay true."""

from __future__ import annotations

import contextlib
import inspect
import io
import re
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import click
import msgspec

import crdtsync
from crdtsync.datatypes.registry import BY_NAME, VERBS
from crdtsync.hub import spec
from crdtsync.hub.connectors import BUILT_IN, ENTRY_POINTS
from crdtsync.ops.bench import workload
from crdtsync.ops.cli import main as cli
from crdtsync.ops.maelstrom.workloads import WORKLOADS
from crdtsync.ops.metrics.table import HISTOGRAMS, METRICS
from crdtsync.ops.settings.table import OTHER_VARIABLES, settings
from crdtsync.replication.peers import NODE_STATES
from crdtsync.sim.__main__ import main as simulate
from crdtsync.testing import plugin
from crdtsync.testing.shopify.__main__ import main as shopify
from crdtsync.testing.woocommerce.__main__ import main as woocommerce
from crdtsync.transport.pb import admin_pb2, data_pb2, replication_pb2
from crdtsync.web.metrics import hub as hub_metrics

from . import hub_file, routes

ROOT = Path(crdtsync.__file__).parent.parent
Section = dict[str, list[str]]


def collect(objects: dict[str, Any], directory: Path) -> dict[str, Section]:
    """All sections.  `objects` are those of `live_objects`."""
    commands = dict(_commands(click.Context(cli.crdtsync, info_name="crdtsync")))
    programs = {"sim": lambda: simulate(["--help"]), "shopify stand-in": shopify, "woocommerce stand-in": woocommerce}
    flags = {name: _program_flags(main) for name, main in programs.items()}
    required = {name: _required(each) for name, each in commands.items()}
    metrics = (*METRICS, *hub_metrics.METRICS)
    return {
        "exports": {name: sorted(each.__all__) for name, each in objects.items() if hasattr(each, "__all__")},
        "tuples": {name: [",".join(each._fields)] for name, each in objects.items() if isinstance(each, tuple)},
        "commands": {name: _command(each) for name, each in commands.items()} | flags,
        "required": required | dict(hub_file.required_keys()) | dict(routes.required_parameters()),
        "hub file": dict(hub_file.keys()),
        "flow defaults": dict(hub_file.flow_defaults()),
        "routes": dict(routes.api_routes()) | dict(routes.pages(objects["serve_http()"].address)),
        "settings": {name: [each.kind, each.flag, each.variable] for name, each in settings().items()},
        "errors": {name: _error(each) for name, each in inspect.getmembers(crdtsync.errors, _is_error)},
        "metrics": {each.name: [each.kind, f"labels={','.join(each.labels)}"] for each in metrics},
        "status": _status(directory),
        "protobuf": dict(_protobuf()),
        "types": {name: [f"byte={info.code.hex()}"] for name, info in BY_NAME.items()},
        "names": _names(),
    }


def _commands(context: click.Context) -> Iterator[tuple[str, click.Command]]:
    group = context.command
    yield context.command_path, group
    if isinstance(group, click.Group):
        for name in group.list_commands(context):
            yield from _commands(click.Context(group.get_command(context, name), context, name))


def _command(command: click.Command) -> list[str]:
    """`--flag` is a switch, `--flag=` takes a value, `=x` is a choice, `=$X` a variable, and `...` may be repeated."""
    facts = set()
    for position, each in enumerate(_arguments(command)):
        facts |= {f"arg{position}", *[f"arg{position}..."] * (each.nargs == -1), *_choices(f"arg{position}", each)}
    for option in (each for each in command.params if isinstance(each, click.Option)):
        for flag in option.opts + option.secondary_opts:
            facts |= {flag if option.is_flag or option.count else f"{flag}=", *_choices(flag, option)}
            facts |= {*[f"{flag}..."] * option.multiple, *[f"{flag}=${option.envvar}"] * bool(option.envvar)}
    return sorted(facts)


def _arguments(command: click.Command) -> list[click.Argument]:
    return [each for each in command.params if isinstance(each, click.Argument)]


def _choices(name: str, parameter: click.Parameter) -> list[str]:
    return [f"{name}={choice}" for choice in getattr(parameter.type, "choices", ())]


def _required(command: click.Command) -> list[str]:
    options = [each.opts[-1] for each in command.params if isinstance(each, click.Option) and each.required]
    return options + [f"arg{position}" for position, each in enumerate(_arguments(command)) if each.required]


def _program_flags(main: Callable[[], object]) -> list[str]:
    """The flags in the help of a program that uses argparse."""
    with (
        mock.patch("sys.argv", ["program", "--help"]),
        contextlib.redirect_stdout(io.StringIO()) as text,
        contextlib.suppress(SystemExit),
    ):
        main()
    return sorted(set(re.findall(r"\[(--[a-z-]+)", text.getvalue())))


def _is_error(member: Any) -> bool:
    return isinstance(member, type) and issubclass(member, crdtsync.CrdtsyncError)


def _error(kind: type[crdtsync.CrdtsyncError]) -> list[str]:
    """The class's own name is among its bases: it travels in gRPC trailers and names a counter."""
    bases = [base.__name__ for base in kind.__mro__ if base not in Exception.__mro__]
    return [f"exit={kind.exit_code}", f"name={bases[0]}", *bases[1:]]


def _status(directory: Path) -> Section:
    """The keys of `status()` in a served two-node cluster with data and a watcher."""
    with (
        crdtsync.open(directory / "a", name="a", listen="127.0.0.1:0") as a,
        crdtsync.open(None, name="b", listen="127.0.0.1:0", join=[a.address]) as b,
        crdtsync.serve(a) as server,
        crdtsync.connect(server.address) as client,
        a.watch(),
    ):
        client.gcounter("n").increment()
        b.gcounter("n").increment()
        a.wait_for(b.token(), timeout=20)
        found: Section = {}
        for name, value in (("node", a.status()), ("client", client.status()), ("members", a.members())):
            found |= _keys(name, value)
        return found


def _keys(path: str, value: Any) -> Iterator[tuple[str, list[str]]]:
    if path.rpartition(".")[2] in ("counters", "in", "out", "lag", "behind", "collection", "methods"):
        return  # their entries come and go
    if isinstance(value, list) and value:
        yield from _keys(f"{path}[]", value[0])
    elif isinstance(value, dict) and value:
        yield path, sorted(map(str, value))
        for key, inner in value.items():
            yield from _keys(f"{path}.{key}", inner)


def _protobuf() -> Iterator[tuple[str, list[str]]]:
    for module in (admin_pb2, data_pb2, replication_pb2):
        file = module.DESCRIPTOR
        messages, enums = list(file.message_types_by_name.values()), list(file.enum_types_by_name.values())
        for message in messages:
            messages += message.nested_types
            enums += message.enum_types
            yield message.full_name, [_field(field) for field in message.fields]
        for enum in enums:
            yield enum.full_name, [f"{value.name}={value.number}" for value in enum.values]
        for service in file.services_by_name.values():
            yield service.full_name, [_method(method) for method in service.methods]


def _field(field: Any) -> str:
    kind = getattr(field.message_type or field.enum_type, "name", f"type{field.type}")
    repeated = field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED
    oneof = f" in {field.containing_oneof.name}" if field.containing_oneof else ""
    return f"{field.name}={field.number} {kind}{'[]' * repeated}{oneof}"


def _method(method: Any) -> str:
    request = "stream " * method.client_streaming + method.input_type.name
    return f"{method.name}({request}) {'stream ' * method.server_streaming}{method.output_type.name}"


def _names() -> Section:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    files = [*ROOT.glob("crdtsync/**/*.py"), *ROOT.glob("native/*.px[id]")]
    source = "\n".join(path.read_text() for path in files)
    structs = (crdtsync.Config, crdtsync.ServeConfig, crdtsync.ConnectConfig)
    return {
        "bench workloads": workload.names(),
        "connectors": sorted(BUILT_IN),
        "entry points": [ENTRY_POINTS, *sorted(project["entry-points"])],
        "exit codes": [str(code) for code in cli.EXIT_CODES],
        "extras": sorted(project["optional-dependencies"]),
        "fixtures": [name for name in vars(plugin) if name.startswith("crdtsync_")],
        "histograms": [*(each.name for each in HISTOGRAMS), hub_metrics.LATENCY],
        "loggers": sorted(set(re.findall(r'getLogger\("(crdtsync[\w.]*)"\)', source))),
        "maelstrom workloads": sorted(WORKLOADS),
        "merge policies": list(spec.POLICIES),
        "scripts": sorted(project["scripts"]),
        "states": sorted(NODE_STATES),
        "variables": sorted(OTHER_VARIABLES),
        "verbs": sorted(VERBS),
        # A counter appears in the status only after its event, so all that can be checked is that the source names it.
        "counters": sorted(set(re.findall(r'"([a-z_]+)"', source))),
    } | {f"{each.__name__} fields": [field.name for field in msgspec.structs.fields(each)] for each in structs}
