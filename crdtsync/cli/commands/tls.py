"""`crdtsync tls`: creates a certificate authority (CA), issues certificates, and inspects them."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import click
import msgspec

from crdtsync.cli.options import Decorator, FilePath, Number, output_option
from crdtsync.cli.output import Printer, say
from crdtsync.daemon.escape import safe
from crdtsync.errors import CertificateError, FileThere
from crdtsync.security.expiry import AUTHORITY_CERT, AUTHORITY_DAYS, AUTHORITY_KEY, DAY, LEAF_DAYS, SERVER_SPAN_MAX
from crdtsync.security.validity import BACKDATED
from crdtsync.storage.util.atomic_file import check_free, opened
from crdtsync.storage.wal.mmap_disk import sync_directory
from crdtsync.support.portable import locks
from crdtsync.support.portable.files import make_private_folder, open_file

if TYPE_CHECKING:
    from crdtsync.security.issue import Pair

INVALID = 5  # exit status: a certificate has a problem
CA_CERT, CA_KEY = AUTHORITY_CERT, AUTHORITY_KEY
DAYS = Number(0, 36_500, min_open=True)
FOLDER = click.Path(file_okay=False, path_type=Path)
FILE = FilePath(exists=True)

force_option: Decorator = click.option("--force", is_flag=True, help="Overwrite existing files.")
ca_option: Decorator = click.option(
    "--ca", type=click.Path(exists=True, file_okay=False, path_type=Path), required=True, metavar="DIR",
    help=f"Directory with the {CA_CERT} and {CA_KEY} from `crdtsync tls ca`.",
)  # fmt: skip
ca_key_option: Decorator = click.option(
    "--ca-key", type=FILE, metavar="FILE", help=f"The CA's private key.  [default: DIR/{CA_KEY}]"
)
out_option: Decorator = click.option("--out", type=FOLDER, metavar="DIR", help="Output directory.  [default: --ca]")


def days_option(default: int) -> Decorator:
    """Return the `--days` option."""
    return click.option(
        "--days", type=DAYS, default=default, metavar="N",
        help=f"Validity in days.  [default: {default}]",
    )  # fmt: skip


@click.group("tls")
def command() -> None:
    """Create, renew and inspect TLS certificates."""


@command.command("ca")
@click.argument("directory", type=FOLDER, metavar="DIR")
@click.option("--name", default="crdtsync", metavar="NAME", help="Name of the CA.  [default: crdtsync]")
@days_option(AUTHORITY_DAYS)
@force_option
@output_option
def ca(directory: Path, name: str, days: float, force: bool, output: str) -> None:
    """Create a certificate authority (CA) in DIR.

    Distribute DIR/ca.crt to every node and client. Keep DIR/ca.key secret: anyone who has it can issue a node
    certificate and join the cluster. No node needs it, except an office from `crdtsync hub invite` until that site has
    joined. A node that has it beside its ca.crt renews its own certificate.
    """
    from crdtsync.security.issue import make_authority

    _save_pair(directory / CA_CERT, directory / CA_KEY, make_authority(name, days), force, output)


@command.command("node")
@click.argument("name", metavar="NAME")
@ca_option
@ca_key_option
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Host name or IP that clients use. Repeatable.")
@days_option(LEAF_DAYS)
@out_option
@force_option
@output_option
def node(
    name: str, ca: Path, ca_key: Path | None, hosts: tuple[str, ...], days: float, out: Path | None, force: bool,
    output: str,
) -> None:  # fmt: skip
    """Create a certificate and private key for node NAME.

    Nodes authenticate each other by NAME, regardless of address. --host is for clients that verify the host name,
    and for a port that picks the service by that name.
    """
    if not hosts:
        say("Without --host, clients that verify the host name will reject this certificate.")
    elif days * DAY + BACKDATED.total_seconds() > SERVER_SPAN_MAX:
        say("With more than 824 --days, Safari and other programs on Apple's systems will reject this certificate.")
    _issue("node", name, ca, ca_key, hosts, days, out, force, output)


@command.command("client")
@click.argument("name", metavar="NAME")
@ca_option
@ca_key_option
@click.option("--operator", is_flag=True, help="Also allow admin commands, such as status, evict, backup and stop.")
@days_option(LEAF_DAYS)
@out_option
@force_option
@output_option
def client(
    name: str, ca: Path, ca_key: Path | None, operator: bool, days: float, out: Path | None, force: bool, output: str
) -> None:
    """Create a certificate and private key for client NAME.

    A node cannot use this certificate. Without --operator it grants access to data only, and an Admin service that
    listens on TCP rejects it.
    """
    _issue("operator" if operator else "client", name, ca, ca_key, (), days, out, force, output)


@command.command("edge")
@click.argument("name", metavar="NAME")
@click.option(
    "--role",
    required=True,
    metavar="ROLE",
    help="The edge node's role, which is one of the names in the servers' edge_roles setting.",
)
@ca_option
@ca_key_option
@days_option(LEAF_DAYS)
@out_option
@force_option
@output_option
def edge(
    name: str, role: str, ca: Path, ca_key: Path | None, days: float, out: Path | None, force: bool, output: str
) -> None:
    """Create a certificate and private key for edge node NAME.

    It replicates only the buckets that the servers grant to ROLE. It cannot be used by a member, a client or an
    operator.
    """
    _issue("edge", name, ca, ca_key, (), days, out, force, output, role)


@command.command("renew")
@click.argument("file", type=FILE, metavar="FILE")
@ca_option
@ca_key_option
@click.option(
    "--days", type=DAYS, metavar="N", help="Validity in days from now.  [default: the same as for a new certificate]"
)
@output_option
def renew(file: Path, ca: Path, ca_key: Path | None, days: float | None, output: str) -> None:
    """Extend the validity of the certificate in FILE, which may be the CA's own.

    The certificate keeps its key, names and permissions, so only FILE changes. If you renew the CA's certificate,
    everything that the CA has signed stays valid. A running node loads the file by itself. A revoked certificate stays
    revoked.
    """
    from crdtsync.security.renewal import renew_file

    end = renew_file(file, _authority(ca, ca_key), days)
    row = {"cert": str(file), "not_after": f"{end:%Y-%m-%dT%H:%M:%SZ}"}
    Printer(output).one(row, [safe(f"{file} is valid until {end:%Y-%m-%d %H:%M} UTC.")])


@command.command("inspect")
@click.argument("files", type=FILE, nargs=-1, required=True, metavar="FILE...")
@output_option
def inspect(files: tuple[Path, ...], output: str) -> int:
    """Show the contents of certificates and keys, and check that they match.

    If you pass several files, each certificate must be signed by one of the CAs and match one of the keys. With its CA
    and its key, a certificate is checked exactly as a node checks it. Exit status 5 if there is a problem.
    """
    from crdtsync.security.inspection import inspect as inspect_files

    findings = inspect_files(files)
    rows: list[dict[str, Any]] = [msgspec.to_builtins(finding) for finding in findings]
    if output == "table":
        rows = [{**row, "verdict": "; ".join(row["problems"] or row["notes"]) or "good"} for row in rows]
        rows = [{**row, "kind": f"edge ({row['edge_role']})"} if row["edge_role"] else row for row in rows]
        rows = [{**row, "hosts": " ".join(row["hosts"]) or None} for row in rows]
    Printer(output).rows(rows, ("file", "kind", "name", "not_after", "verdict", "hosts"))
    return INVALID if any(finding.problems for finding in findings) else 0


# ---- files


def _authority(ca: Path, ca_key: Path | None) -> Pair:
    from crdtsync.security.issue import Pair

    return Pair((ca / CA_CERT).read_bytes(), (ca_key or ca / CA_KEY).read_bytes(), str(ca / CA_CERT))


def _issue(
    role: str, name: str, ca: Path, ca_key: Path | None, hosts: Iterable[str], days: float, out: Path | None,
    force: bool, output: str, edge_role: str = "",
) -> None:  # fmt: skip
    from crdtsync.security.identity import Identity
    from crdtsync.security.issue import issue

    pair = issue(_authority(ca, ca_key), Identity(role, name, edge_role), hosts, days)
    stem = quote(name, safe=" ")  # the name must not escape the directory or create a hidden file
    stem = "%2E" + stem[1:] if stem.startswith(".") else stem
    folder = out or ca
    for own in (ca / CA_CERT, ca_key or ca / CA_KEY):
        if any(_same(folder / f"{stem}{ending}", own) for ending in (".crt", ".key")):
            raise FileThere(
                f"{str(own)!r} belongs to the CA and cannot be replaced by this {role}'s file.",
                hint="Choose another directory with --out.",
            )
    _save_pair(folder / f"{stem}.crt", folder / f"{stem}.key", pair, force, output, partial(_try_out, ca / CA_CERT))


def _try_out(ca: Path, cert: Path, key: Path) -> None:
    """Load a new certificate as a node does, since a CA from another tool can be unfit in many ways."""
    from crdtsync.security.keypair import Paths, load

    try:
        load(Paths(str(ca), str(cert), str(key)), check_dates=False)
    except CertificateError as error:
        raise CertificateError(
            f"A node would refuse a certificate from the CA in {ca}, so none was written. {error.message}",
            hint=f"If it is an intermediate CA, append the certificates of the CAs above it to {ca}. Otherwise, use "
            "another CA, such as one from `crdtsync tls ca`.",
        ) from error


def _same(one: Path, other: Path) -> bool:
    return one.exists() and one.samefile(other)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Keep concurrent runs out of a directory, so that they cannot leave one's key next to the other's certificate.

    The lock is on a passing file, because a running node holds the lock on its data directory itself.
    """
    path = folder / ".crdtsync-tls.lock"
    while True:
        with open(open_file(path, os.O_WRONLY | os.O_CREAT), "wb") as file:
            locks.lock(file.fileno(), waits=True)
            if os.fstat(file.fileno()).st_nlink:  # else the run before has removed it, and another may have a new one
                try:
                    yield
                finally:
                    path.unlink()
                return


def _save_pair(
    cert: Path, key: Path, pair: Pair, force: bool, output: str, check: Callable[[Path, Path], None] | None = None
) -> None:
    """Write both certificate and key or neither, and print their paths. Raises FileThere, DiskFull or OSError.

    `check` gets the two temporary files, and may raise before they replace anything.
    """
    make_private_folder(cert.parent)
    with _locked(cert.parent):
        for path in (cert, key):
            check_free(path, force)
        fresh = {path: path.with_name(f"{path.name}.new") for path in (key, cert)}
        try:
            _write(fresh[key], key, pair.key, 0o600)
            _write(fresh[cert], cert, pair.cert, 0o644)
            if check is not None:
                check(fresh[cert], fresh[key])
            for path, complete in fresh.items():  # rename only after both are on disk, so that they always match
                complete.replace(path)
        finally:
            for complete in fresh.values():
                complete.unlink(missing_ok=True)
    sync_directory(cert.parent)
    Printer(output).one({"cert": str(cert), "key": str(key)}, [safe(f"{cert}"), safe(f"{key}")])


def _write(fresh: Path, target: Path, text: bytes, mode: int) -> None:
    """Write the temporary file for `target`. It is recreated, so that a key is never readable with the wrong mode."""
    fresh.unlink(missing_ok=True)
    with opened(fresh, target, mode, os.O_EXCL) as file:
        file.write(text)
