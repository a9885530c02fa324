"""The options with which commands write and read files in the age format. Their values are parsed keys."""

from __future__ import annotations

from pathlib import Path

import click

from crdtsync import encryption


def _recipients(ctx: click.Context, param: click.Parameter, keys: tuple[str, ...]) -> encryption.Keys:
    return encryption.recipients(keys)


def _identities(ctx: click.Context, param: click.Parameter, files: tuple[Path, ...]) -> encryption.Keys:
    return encryption.identities(files)


encrypt_to_option = click.option(
    "--encrypt-to", "recipients", multiple=True, metavar="KEY", callback=_recipients,
    help="Encrypt the file to this age or SSH public key. Repeatable.",
)  # fmt: skip
# Click does not check that it exists, since its message would quote a secret key that is given by mistake.
identity_option = click.option(
    "--identity", "keys", multiple=True, type=click.Path(path_type=Path), metavar="FILE", callback=_identities,
    help="Decrypt with the secret key in this file, which is an age or SSH key file. Repeatable.",
)  # fmt: skip


def check_name(file: Path, recipients: encryption.Keys) -> None:
    """Refuse to write plaintext under a name that promises otherwise."""
    if file.name.lower().endswith(encryption.SUFFIX) and not recipients:
        raise click.UsageError(f"A name that ends in {encryption.SUFFIX} needs --encrypt-to KEY.")
