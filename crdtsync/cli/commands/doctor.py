"""`crdtsync doctor`: finds the common causes of failure, and says how to fix them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.flags import SettingsCommand, config_option, gather_settings
from crdtsync.cli.options import Duration, FilePath, NodeName, Remote, address_of, output_option, read_token
from crdtsync.cli.output import Printer, colours
from crdtsync.config import TLS_FILES, Config
from crdtsync.daemon.escape import safe
from crdtsync.doctor.findings import ERROR, OK, WARNING, Finding, from_error
from crdtsync.errors import ConfigError
from crdtsync.support.extras import install_advice

if TYPE_CHECKING:
    from crdtsync.client import Client

CLIENT_SETTINGS = ("insecure", *TLS_FILES)  # on their own, these say how to reach --node and describe no local node
COLOURS = {OK: "green", WARNING: "yellow", ERROR: "red"}


@click.command("doctor", cls=SettingsCommand)
@click.argument("directory", required=False, metavar="[DIR]")
@config_option
@click.option("--node", "-n", multiple=True, type=NodeName(), envvar="CRDTSYNC_NODE", metavar="ADDRESS",
              help="Running node to check: host:port, unix:PATH or its directory. Repeat it to compare nodes."
              "  [env: CRDTSYNC_NODE]")  # fmt: skip
@click.option("--timeout", type=Duration(min=0, min_open=True), default=15.0, envvar="CRDTSYNC_TIMEOUT",
              metavar="SECONDS", help="Timeout for each request.  [env: CRDTSYNC_TIMEOUT; default: 15]")  # fmt: skip
@click.option("--token-file", type=FilePath(exists=True), envvar="CRDTSYNC_TOKEN_FILE", metavar="FILE",
              help="File with an access token.  [env: CRDTSYNC_TOKEN_FILE, or CRDTSYNC_TOKEN]")  # fmt: skip
@click.option(
    "--hub", "hub_file", type=click.Path(path_type=Path), metavar="FILE",
    help="Also check this hub file, and the etcd or Kubernetes cluster that the hub uses for failover.",
)  # fmt: skip
@click.option("--strict", is_flag=True, help="Exit with status 1 on warnings, too.")
@output_option
def command(
    config: Path | None, node: tuple[str, ...], timeout: float, token_file: Path | None, strict: bool, output: str,
    hub_file: Path | None, **flags: Any,
) -> int:  # fmt: skip
    """Check ports, certificates, clocks, disk and versions, and say what to fix.

    Give it the DIR, file, environment and flags of `crdtsync start`, and run it as the same user. It checks whether the
    node could start or, if it is running, what it reports. With --node it checks other running nodes.

    It changes nothing, and connects only to the addresses that you name. Exit status 1 if it finds an error.
    """
    from crdtsync.doctor.examination import examine

    token = read_token(token_file)

    def connect(address: str, settings: Config) -> Client:
        security = {name: getattr(settings, name) for name in CLIENT_SETTINGS}
        return Remote((), timeout, output, token=token, **security).client([address])

    addresses, missing = resolve(Remote(node, timeout, output).nodes if node else [])
    given = gather_settings(config, flags)
    for_node = config is not None or any(each.name not in CLIENT_SETTINGS for each in given)
    findings = [*examine(given, for_node, addresses, connect), *missing, *(check_hub(hub_file) if hub_file else ())]
    if not given and not for_node and not node and not hub_file:
        fix = "Pass a data directory, --config FILE or --node ADDRESS."
        findings.append(Finding(WARNING, "settings", "Only the installation was checked.", fix))
    failed = any(each.level == ERROR or (strict and each.level == WARNING) for each in findings)
    rows = [finding._asdict() for finding in findings]
    if output == "table":
        for line in report(findings):
            click.echo(line, color=colours())
    elif output == "json":
        Printer(output).one({"ok": not failed, "findings": rows}, ())
    else:
        Printer(output).rows(rows, ())
    return int(failed)


def check_hub(path: Path) -> list[Finding]:
    """Return the findings about a hub file and its coordinator. Its systems are left to `crdtsync hub check`."""
    try:
        from crdtsync.hub import load
        from crdtsync.hub.operations.check import check_coordinator
    except ImportError:
        return [Finding(ERROR, "hub", "The hub is not installed.", install_advice("hub"))]
    fix = f"Follow that advice, and run `crdtsync hub check {path}`."
    try:
        config = load(path)
    except ConfigError as error:
        return [Finding(ERROR, "hub", line, fix) for line in error.message.splitlines()]
    rows = check_coordinator(config)
    leases = [Finding(row["level"], "leases", row["message"], "" if row["level"] == OK else fix) for row in rows]
    return [Finding(OK, "hub", f"{path} is valid."), *leases]


def resolve(nodes: Sequence[str]) -> tuple[list[str], list[Finding]]:
    """Return the addresses of `--node` values, and a finding for each directory whose socket cannot be used."""
    addresses, findings = [], []
    for node in nodes:
        try:
            addresses.append(address_of(node))
        except OSError as error:
            as_user = " as the node's user" if isinstance(error, PermissionError) else ", which checks the directory"
            findings.append(from_error("node", error, f"Run `crdtsync doctor {node}`{as_user}."))
    return addresses, findings


def report(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the lines of the report. The problems come last, where a terminal shows them."""
    for finding in sorted(findings, key=lambda each: list(COLOURS).index(each.level)):
        level = click.style(f"{finding.level:<8}", fg=COLOURS[finding.level])
        yield f"{level} {finding.check:<12} {safe(finding.message)}"
        if finding.fix:
            yield f"{'':<22}Fix: {safe(finding.fix)}"
    errors, warnings = (sum(each.level == level for each in findings) for level in (ERROR, WARNING))
    yield ""
    yield f"Errors: {errors}. Warnings: {warnings}." if errors or warnings else "No problems found."
