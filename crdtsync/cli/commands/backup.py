"""`crdtsync backup create|verify|restore|merge`: manages backup files."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click
import msgspec
from click.core import ParameterSource

from crdtsync.cli.key_options import check_name, encrypt_to_option, identity_option
from crdtsync.cli.options import FilePath, Remote, operator_options, output_option
from crdtsync.cli.output import Printer
from crdtsync.daemon.escape import safe
from crdtsync.encryption import Keys, is_encrypted, new_key_pair
from crdtsync.errors import BackupMismatch, InvalidToken, StoreInUse, Unreachable
from crdtsync.membership.workers import FOLDER as WORKERS_FOLDER
from crdtsync.sharing.sockets import address_in

if TYPE_CHECKING:
    from crdtsync import Node
    from crdtsync.backup import Restored, Summary
    from crdtsync.backup.writer import Stream
    from crdtsync.client.admin import AdminClient

INVALID = 5  # exit status: a backup is corrupt, or the backups do not form a chain
FILE = FilePath(exists=True)
OnProgress = Callable[[int, int | None], None]


@click.group("backup")
def command() -> None:
    """Create, verify, restore and merge backups.

    A backup is one file with a point-in-time snapshot of one node. It covers the cluster if that node holds every
    bucket. A node with workers adds a file for each, FILE.worker-NUMBER, which the other commands find by its name.
    """


# ---- create


class Sealing(NamedTuple):
    """The keys of `backup create`. Both are empty without encryption."""

    to: Keys  # the recipients of the new files
    keys: Keys  # the identities that read those and their parents

    @classmethod
    def of(cls, recipients: Keys, keys: Keys) -> Sealing:
        """Add a key pair that lasts for this command, so that it can verify its files without the user's secret."""
        if not recipients:
            return cls((), keys)
        recipient, identity = new_key_pair()
        return cls([*recipients, recipient], [identity, *keys])


@command.command("create")
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path), metavar="[DIR] FILE")
@click.option("--since", metavar="PARENT", help="Make an incremental backup on top of this backup file or token.")
@click.option("--force", is_flag=True, help="Overwrite FILE.")
@encrypt_to_option
@identity_option
@operator_options
def create(
    remote: Remote, paths: tuple[Path, ...], since: str | None, force: bool, recipients: Keys, keys: Keys
) -> None:
    """Back up a node to FILE.

    DIR is the node's data directory; the node may be running or stopped. Without DIR, name a running node with --node.
    With --encrypt-to, a PARENT that is an encrypted file needs --identity; its token does not.
    """
    if len(paths) > 2:
        raise click.UsageError("Too many arguments: expected [DIR] FILE.")
    *directory, file = paths
    if directory and not directory[0].is_dir():
        raise click.UsageError(f"{safe(str(directory[0]))} is not a directory.")
    if directory and click.get_current_context().get_parameter_source("node") == ParameterSource.COMMANDLINE:
        raise click.UsageError("Pass either DIR or --node, not both.")
    check_name(file, recipients)
    sealing = Sealing.of(recipients, keys)
    if directory:
        made = _create_on_this_machine(directory[0], file, since, force, remote, sealing)
    elif len(remote.nodes) == 1 and Path(remote.nodes[0], WORKERS_FOLDER).is_dir():
        made = _create_on_this_machine(Path(remote.nodes[0]), file, since, force, remote, sealing)
    else:
        made = {file: _create_remote(remote, file, since, force, sealing)}
    summary, *workers = made.values()
    kind = "incremental" if summary.incremental else "full"
    lines = [f"{path}: {kind} backup {one.id}, {one.rows:,} rows, {one.bytes:,} bytes." for path, one in made.items()]
    if summary.holds:
        holds = ", ".join(sorted({pattern for one in made.values() for pattern in one.holds}))
        subject = "They have the buckets that the node and its workers hold" if workers else ""
        lines.append(f"{subject or 'It has only the buckets that the node holds'}: {holds}.")
    plain = summary.plain() | ({"workers": [one.plain() for one in workers]} if workers else {})
    remote.printer.one(plain, [*map(safe, lines), f"token {summary.token}"])


def _create_on_this_machine(
    directory: Path, file: Path, since: str | None, force: bool, remote: Remote, sealing: Sealing
) -> dict[Path, Summary]:
    """Back up a data directory and those of its workers. Return the files, the node's first."""
    if not (directory / WORKERS_FOLDER).is_dir():
        return {file: _create_from_directory(directory, file, since, force, remote, sealing)}
    from crdtsync.cli.workers_backup import create_with_workers

    def create_one(each: Path, target: Path, base: str | None) -> Summary:
        return _create_from_directory(each, target, base, True, remote, sealing, without_workers=True)

    def holdings() -> object:
        try:
            with _local(directory, remote).operator() as operator:
                return [worker["partitions"] for worker in (operator.status()["workers"] or {}).get("each", ())]
        except (ConnectionError, Unreachable):  # the node is not running
            return None

    return create_with_workers(directory, file, since, _file_of(since), force, create_one, holdings, sealing.keys)


def _local(directory: Path, remote: Remote) -> Remote:
    """Return the way to the admin socket in a data directory."""
    return Remote((str(directory),), remote.timeout, remote.output, token=remote.security.get("token"))


def _create_from_directory(
    directory: Path, file: Path, since: str | None, force: bool, remote: Remote, sealing: Sealing,
    without_workers: bool = False,
) -> Summary:  # fmt: skip
    """Back up a data directory: open it directly, or go through the node that has it open."""
    from crdtsync import open as open_node
    from crdtsync.backup.writer import check_free, write_file
    from crdtsync.storage.directory import Directory

    parent = _file_of(since)
    check_free(file, force, parent or since, sealing.keys)
    try:
        Directory(directory, create=False).close()  # a mistyped path must not create a new store
        with (
            open_node(directory) as node,
            _stream_of(node, parent or since, sealing.keys) as stream,
            _progress("rows") as advance,
        ):
            return write_file(stream, file, force, advance, partial(_check_bounds, keys=sealing.keys), sealing.to)
    except StoreInUse as error:
        if not address_in(directory):
            error.hint = "Omit DIR and pass the running node's --admin address with --node."
            raise
    return _create_remote(_local(directory, remote), file, since, force, sealing, without_workers)


def _stream_of(node: Node, since: Path | str | None, keys: Keys) -> Stream:
    """A node has no keys, so it gets the token of an encrypted parent."""
    if isinstance(since, Path):
        with since.open("rb") as file:
            is_sealed = is_encrypted(file)
        if is_sealed:
            token, parent = _base_in(since, keys, lambda: node.status()["cluster"])
            return node.backup_stream(since=token, parent=parent)
    return node.backup_stream(since=since)


def _base_in(file: Path, keys: Keys, cluster_now: Callable[[], str]) -> tuple[str, str]:
    """Return the token and the id of a parent. A restored cluster has another id, which the token has to carry."""
    from crdtsync.backup.reader import Backup
    from crdtsync.clocks.tokens import make_token

    with Backup(file, keys) as before:
        clocks = {section.name: section.clock for section in before.sections}
    cluster = cluster_now()
    return make_token(int(cluster, 16), clocks) if cluster else before.header.token, before.header.id


def _check_bounds(written: Path, keys: Keys) -> None:
    """Verify the new backup. The store was opened with default settings, so its rows may exceed the recorded limits."""
    from crdtsync.backup import verify

    for problem in verify(written, keys=keys).problems:
        hint = "If the cluster has non-default settings, start the node with them and back it up while it runs."
        raise BackupMismatch(f"The backup would not be restorable: {problem}", hint=hint)


def _file_of(since: str | None) -> Path | None:
    """Return the file that --since names, or None for a token (which may be too long for a file name)."""
    from crdtsync.clocks.tokens import PREFIX

    if not since:
        return None
    if os.path.exists(since):
        return Path(since)
    if not since.startswith(PREFIX):
        raise InvalidToken(f"--since is {since!r}: it is neither an existing file nor a token.", hint="")
    return None


def _create_remote(
    remote: Remote, file: Path, since: str | None, force: bool, sealing: Sealing, without_workers: bool = False
) -> Summary:
    """Back up a running node through its Admin service."""
    from crdtsync.backup import verify
    from crdtsync.backup.writer import check_free, write_pieces

    found: list[Summary] = []

    def check(written: Path) -> None:
        report = verify(written, keys=sealing.keys)
        report.refuse()
        found.append(report.backups[0])

    parent_file = _file_of(since)
    check_free(file, force, parent_file or since, sealing.keys)
    token, parent = since or "", ""
    with remote.operator() as operator, _progress("bytes") as advance:
        if parent_file is not None:
            token, parent = _base_in(parent_file, sealing.keys, lambda: operator.status()["cluster"])
        pieces = _with_progress(operator.backup(token, parent, without_workers), advance)
        write_pieces(pieces, file, force, check, sealing.to)
    return found[0]


def _with_progress(chunks: Iterator[bytes], advance: OnProgress | None) -> Iterator[bytes]:
    done = 0
    for chunk in chunks:
        yield chunk
        done += len(chunk)
        if advance is not None:
            advance(done, None)


# ---- verify, restore, merge


@command.command("verify")
@click.argument("files", type=FILE, nargs=-1, required=True, metavar="FILE...")
@identity_option
@output_option
def verify(files: tuple[Path, ...], keys: Keys, output: str) -> int:
    """Verify one or more backups by reading them in full.

    Several files must form a chain: a full backup and its incremental backups. Exit status 5 if there is a problem.
    """
    from crdtsync.cli.workers_backup import verify_with_workers

    with _progress("bytes") as advance:
        report = verify_with_workers(files, advance, keys)
    plain = {"ok": report.ok, "problems": report.problems, "backups": [backup.plain() for backup in report.backups]}
    Printer(output).one(plain, map(safe, report.lines()))
    return 0 if report.ok else INVALID


@command.command("restore")
@click.argument("files", type=FILE, nargs=-1, required=True, metavar="FILE...")
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path), metavar="DIR")
@click.option("--new-cluster", is_flag=True, help="Start a new cluster instead of rejoining the original one.")
@click.option("--name", default="", metavar="NAME", help="Node name.  [default: generated]")
@click.option("--force", is_flag=True, help="Replace the store in DIR, which must not be in use.")
@click.option(
    "--without-workers", is_flag=True, help="Do not restore the hub partitions that the node's worker processes held."
)
@identity_option
@output_option
def restore(
    files: tuple[Path, ...],
    directory: Path,
    new_cluster: bool,
    name: str,
    force: bool,
    without_workers: bool,
    keys: Keys,
    output: str,
) -> None:
    """Restore a full backup and its incremental backups into the empty directory DIR.

    The restored node belongs to the backup's cluster: start it with --join, so that a member can admit it. With
    --new-cluster it starts a cluster of its own.
    """
    from crdtsync.backup import restore

    with _progress("bytes") as advance:
        done = restore(
            files,
            directory,
            name=name,
            new_cluster=new_cluster,
            force=force,
            progress=advance,
            without_workers=without_workers,
            keys=keys,
        )
    lines = [f"{directory}: node {done.node} of cluster {done.cluster:016x}, {done.rows:,} rows."]
    if not new_cluster:
        lines.append(_how_to_start(done))
    plain = {**msgspec.structs.asdict(done), "cluster": f"{done.cluster:016x}", "backup": done.backup.plain()}
    Printer(output).one(plain, map(safe, lines))


def _how_to_start(done: Restored) -> str:
    known = ", ".join(done.members) or "the address of a member"
    if done.members and done.node in (*done.spokes, *done.sites):
        return f"For an invited site, put its folder site/ back and start it as before. Otherwise add --join ({known})."
    if len(done.members) == 1 and done.spokes:
        return (
            f"To replace the node at {known}, start it as before, with that name and address: the first site that "
            "dials it admits it. With --new-cluster it would refuse all its sites."
        )
    if len(done.members) == 1 and done.sites:
        return (
            f"To replace the office at {known}, start it with that name and address, and once with --new-cluster. Its "
            "sites then connect to it again, and its hub asks about the rows that have changed since the backup."
        )
    return f"Start it with --join ({known}), or once with --new-cluster to start a new cluster."


@command.command("merge")
@click.argument("files", type=FILE, nargs=-1, required=True, metavar="FILE...")
@identity_option
@operator_options
def merge(remote: Remote, files: tuple[Path, ...], keys: Keys) -> None:
    """Merge a full backup and its incremental backups into a running node, and so into its cluster.

    Data that the cluster has deleted stays deleted, and data that it has lost comes back. Merging is idempotent.
    """
    from crdtsync.cli.workers_backup import chains_to_merge, verify_with_workers

    if keys:  # the end of an encrypted file shows whether it is whole, and by then other files would be merged
        with _progress("bytes") as advance:
            verify_with_workers(files, advance, keys).refuse()
    done: Counter[str] = Counter()
    with remote.operator() as operator:
        for chain in chains_to_merge(files, operator, keys):
            done.update(_merge_chain(operator, chain, keys))
    lines = [f"{done['rows']:,} rows changed, {done['conflicts']:,} conflicts."]
    if done["deleted"]:
        held = f"{done['deleted']:,} rows were not merged, because they may have been deleted or counted already."
        lines.append(f"{held} Review them with `crdtsync rescue show --contents --output json`.")
    remote.printer.one(dict(done), lines)


def _merge_chain(operator: AdminClient, files: Sequence[Path], keys: Keys) -> dict[str, int]:
    size = sum(file.stat().st_size for file in files)
    with _progress("bytes") as advance:
        return operator.merge(files, (lambda sent: advance(sent, size)) if advance else lambda sent: None, keys)


@contextmanager
def _progress(unit: str) -> Iterator[OnProgress | None]:
    """Yield a callback that draws a progress bar on standard error, or None if that is not a terminal."""
    if not sys.stderr.isatty():
        yield None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

    columns = (BarColumn(), TextColumn("{task.completed:,.0f} " + unit), TimeElapsedColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("", total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)
