"""`crdtsync delete KEY`: deletes a key, a field, or all keys with a prefix."""

from __future__ import annotations

import sys

import click

from crdtsync.cli.options import Remote, field_option, type_option, write_options
from crdtsync.cli.output import say
from crdtsync.daemon.escape import safe


@click.command("delete")
@click.argument("key", required=False)
@click.option("--prefix", metavar="TEXT", help="Delete every key that starts with this text, instead of KEY.")
@click.option("--all", "everything", is_flag=True, help="Delete every key of the bucket, instead of KEY.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation of --prefix or --all.")
@field_option
@type_option
@write_options
def command(
    remote: Remote, key: str | None, prefix: str | None, everything: bool, yes: bool, field: tuple[str, ...],
    kind: str | None, bucket: str, sync: bool, token: bool,
) -> None:  # fmt: skip
    """Delete a key, or all keys with a prefix.

    Deletes every type stored under KEY, or only the one given with --type. The delete replicates to all nodes, but
    covers only the writes that this node has seen: concurrent writes survive. Deleting a missing key is not an error.

    With --prefix or --all, it counts the keys and asks for confirmation. It then deletes them in small batches, so an
    interrupted command leaves the rest for the next.
    """
    if (key is not None) + (prefix is not None) + everything != 1:
        raise click.UsageError("Give exactly one of KEY, --prefix and --all.")
    if prefix == "":
        raise click.UsageError("The prefix is empty, so it matches every key. To delete them all, pass --all instead.")
    if key is None and (field or kind is not None):
        raise click.UsageError("--type and --field need a KEY: --prefix and --all delete whole keys.")
    if field and kind is not None:
        raise click.UsageError("--type and --field cannot be combined: a field has only one type.")
    if key is None:
        _delete_prefix(remote, bucket, prefix or "", yes, sync, token)
    else:
        _delete_key(remote, bucket, key, field, kind, sync, token)


def _delete_key(
    remote: Remote, bucket: str, key: str, field: tuple[str, ...], kind: str | None, sync: bool, token: bool
) -> None:
    from crdtsync.client.objects import handle

    with remote.client() as client:
        within = client.bucket(bucket)
        with within.batch(sync=sync) as scope:
            if field:
                handle(within, key, field[:-1], "map").remove(field[-1])
            else:
                within.delete(key, kind)
        if token or remote.output != "table":
            remote.printer.one({"token": scope.token}, [safe(scope.token)])


def _delete_prefix(remote: Remote, bucket: str, prefix: str, yes: bool, sync: bool, token: bool) -> None:
    with remote.client() as client:
        within = client.bucket(bucket)
        count = 0 if yes else sum(1 for _ in within.keys(prefix))
        if count:
            which = f"with the prefix {prefix!r} from" if prefix else "and so empty"
            _confirm(safe(f"Delete {_keys(count)} {which} the bucket {bucket!r}?"))
        deleted = within.delete_prefix(prefix, everything=not prefix) if yes or count else 0
        if sync:
            client.sync()
        say(f"Deleted {_keys(deleted)}.")
        if token or remote.output != "table":
            after = within.token()
            remote.printer.one({"deleted": deleted, "token": after}, [safe(after)])


def _confirm(question: str) -> None:
    """Ask on standard input. Raises click's Abort for "no", and its UsageError if a script gives no "yes"."""
    try:
        click.confirm(question, abort=True, err=True)
    except click.Abort:
        if sys.stdin.isatty():
            raise
        raise click.UsageError("The deletion was not confirmed. In a script, pass --yes.") from None


def _keys(count: int) -> str:
    return f"{count:,} key{'' if count == 1 else 's'}"
