"""Leads a site through the steps of joining, before its node opens."""

from __future__ import annotations

import datetime as dt
import time
from pathlib import Path

import msgspec
from msgspec.structs import replace

from crdtsync.config import Config
from crdtsync.daemon.settings.sources import Given
from crdtsync.daemon.sites import directory as files
from crdtsync.daemon.sites.directory import Membership
from crdtsync.daemon.sites.messages import ADOPTION_SECONDS, Offer, Refusal, Request
from crdtsync.errors import ConfigError, InvitationRefused
from crdtsync.hub.schema.setup.site_admission import STILL_VALID
from crdtsync.hub.schema.setup.site_database import SiteDatabase, check_database, describe_database, server_has_series
from crdtsync.security.invitations import Token, new_key, signing_request
from crdtsync.storage.directory import TABLE, check_marker
from crdtsync.transport.enrolment import call_office

NEW_DIRECTORY = "A site joins with a new directory. To start this one as it is, leave the invitation out."


def join(
    directory: Path, text: str, url: str, hub_file: Path | None, given: list[Given], *, force: bool = False
) -> tuple[Membership, Offer | None]:
    """Use the invitation in `text`, unless the directory has used it already.  `given` are the user's settings.

    It also returns the office's last answer, if it was asked.  `force` is that of `admit`.
    Raises InvitationRefused, Unreachable, ConfigError, Rejected and OSError.
    """
    token, before = Token.decode(text), files.load(directory)
    if before is not None and before.invitation == token.id:
        return before, None
    _check(token, given)
    config = files.node_settings(directory, Membership(token.site, token.id, token.address), given).config
    if not (url := url or (before.url if before else "")):
        raise ConfigError("A site needs the URL of its database.", hint=f"Pass it with {files.WAYS}.")
    insecure = config.insecure or (before is not None and before.insecure)
    database = SiteDatabase(url, insecure=insecure)
    has_node = directory.is_dir() and check_marker(directory) and (directory / TABLE).exists()
    key_file = directory / files.FOLDER / files.KEY
    has_key = key_file.exists()
    key = key_file.read_bytes() if has_key else new_key()
    request = Request(signing_request(key), database.type, force=force, is_edge=True)

    offer = _ask(token, request, config)
    if (has_node or before is not None) and not offer.is_known:
        raise InvitationRefused(f"{directory} has another node, or one that was removed.", hint=NEW_DIRECTORY)
    own_file = str(hub_file.absolute()) if hub_file else before.hub_file if before else ""
    site = Membership(
        token.site, token.id, token.address, offer.system, offer.bucket, offer.cluster,
        database.type, database.url_to_keep, insecure, own_file, before is not None and before.needs_review,
        before.is_edge if before is not None and has_node else True,
    )  # fmt: skip
    request.has_series = database.type == "mysql" and server_has_series(files.hub_config(site, url))
    if not has_node:
        request.contents = describe_database(files.hub_config(site, url), offer.shared, offer.renames)
        offer = _ask(token, request, config)
        site = replace(site, system=offer.system, needs_review=offer.arrival == "with rows")
        _check_database(site, url, offer)

    files.write(directory, {} if has_key else {files.KEY: key}, replaces=False)
    offer = _ask(token, replace(request, accepts=True), config)
    granted = {files.AUTHORITIES: offer.authorities, files.CERTIFICATE: offer.certificate.encode()}
    files.write(directory, granted | {files.MEMBERSHIP: msgspec.json.encode(site)})
    return site, offer


def _check_database(site: Membership, url: str, offer: Offer) -> None:
    if not offer.has_relay:
        raise InvitationRefused(
            "The office runs 0.7.0 or an earlier release, which would give this site the rows of all others.",
            hint=f"Upgrade the office, and repeat this command. {STILL_VALID}",
        )
    if offer.arrival != "returning":  # such a one may have migrations to catch up on
        check_database(files.hub_config(site, url), offer.shared)


def _check(token: Token, given: list[Given]) -> None:
    if time.time() >= token.expires:
        end = dt.datetime.fromtimestamp(token.expires, dt.UTC)
        raise InvitationRefused(f"The invitation for {token.site} expired on {end:%Y-%m-%d %H:%M} UTC.")
    fixed = {"name": token.site, "role": "edge", "tls_ca": None, "tls_cert": None, "tls_key": None}
    for each in (each for each in given if each.value != fixed.get(each.name, each.value)):
        raise ConfigError(
            f"The invitation makes this node an edge node with the name {token.site}, and gives it its certificate.",
            hint=f"Leave out the setting {each.name} ({each.origin}).",
        )


def _ask(token: Token, request: Request, config: Config) -> Offer:
    seconds = config.join_timeout + (ADOPTION_SECONDS if request.accepts or request.contents else 0)
    body = call_office(token, msgspec.msgpack.encode(request), config, seconds)
    try:
        answer: Offer | Refusal = msgspec.msgpack.decode(body, type=Offer | Refusal)
    except msgspec.DecodeError:
        hint = "Install the office's release of crdtsync here."
        raise InvitationRefused("The office's answer cannot be read.", hint=hint) from None
    if isinstance(answer, Refusal):
        raise InvitationRefused(answer.message, hint=answer.hint)
    return answer
