"""Answers the sites that an office has invited, and signs their certificates."""

from __future__ import annotations

import logging
import math
import threading

import msgspec
from msgspec.structs import replace

from crdtsync.daemon.sites.messages import ADOPTION_SECONDS, Offer, Refusal, Request
from crdtsync.errors import ConfigError, InvitationRefused
from crdtsync.hub import Hub, HubConfig
from crdtsync.hub.config.added import with_additions
from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.config.sites.office import shared_part
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.operations.site_ids import notes_for_joined
from crdtsync.hub.rules.ids.brought_ids import make_room
from crdtsync.hub.runtime.removal import returns
from crdtsync.hub.schema.setup.site_admission import STILL_VALID, Arrival, admit, refuse_foreign_rows
from crdtsync.hub.store import contacts, sites
from crdtsync.hub.store.sites import Site
from crdtsync.node.calls import Answering
from crdtsync.security.invitations import has_key_of, load_authority, site_certificate
from crdtsync.transport.base import ENROL

log = logging.getLogger("crdtsync.hub")

CERTIFICATES_MAX = 4  # that the registry keeps of one site
ABSENCE_SECONDS = 10.0  # for which the office waits to lose contact with a node that is to be replaced


def receive_sites(hub: Hub) -> Answering:
    """Answer invited sites on the peers' port of a node with TLS, until the result is closed."""
    return hub.node.answer(ENROL, Reception(hub).answer)


class Reception:
    """Thread-safe.  A token names one node, so that node alone decides whether it has been used."""

    def __init__(self, hub: Hub) -> None:
        assert hub.node.tls is not None
        self._hub, self._store, self._tls = hub, hub.pipeline.state, hub.node.tls
        self._lock = threading.Lock()

    def answer(self, invitation: str, body: bytes) -> bytes:
        """Handle one request.  `invitation` is "SITE/ID", from a certificate that the authority has signed."""
        name, _, id = invitation.partition("/")
        request = msgspec.msgpack.decode(body, type=Request)
        try:
            if not request.is_edge:
                hint = f"Install the office's release of crdtsync at the site, and repeat this command. {STILL_VALID}"
                raise InvitationRefused(f"{name} runs a release that would hold the rows of all sites.", hint=hint)
            with self._lock:
                offer = self._offer(self._invited(name, id, request), request)
            if request.accepts:
                self._await_adoption(name, offer.system)
        except (InvitationRefused, ConfigError) as error:
            log.warning("The site %s cannot join. %s", name, error.message)
            return msgspec.msgpack.encode(Refusal(error.message, error.hint))
        return msgspec.msgpack.encode(offer)

    def _invited(self, name: str, id: str, request: Request) -> Site:
        """Return the site's entry.  Raises InvitationRefused."""
        site = sites.load(self._store, name)
        if site is None or site.state == "removed" or site.invitation != id:
            raise InvitationRefused(f"The invitation for {name} has been withdrawn, or replaced by a later one.")
        if site.state == "joined" and not (site.is_unused or _has_key(site, request)):
            raise InvitationRefused(
                f"The invitation has been used: {name} has joined with another directory.",
                hint=f"If that is lost, run `crdtsync hub invite {name}` at the office, and use the new token with the "
                f"same database. If it was not yours, run there: crdtsync hub remove FILE --site {name} --force",
            )
        if site.state == "joined" and site.type != request.type:
            raise InvitationRefused(f"{name} has joined with a {site.type} database.", hint="Pass that one's URL.")
        return site

    def _offer(self, invited: Site, request: Request) -> Offer:
        authority = load_authority(self._tls.paths.tls_ca)
        site, arrival = self._admitted(invited, request)
        is_replacing = invited.state == "joined" and invited.is_unused and arrival == "returning"
        if is_replacing:
            self._require_absence(site.name)
        file = self._file_with(site)
        if request.contents is not None and arrival == "with rows" and not (request.force or request.accepts):
            refuse_foreign_rows(file, self._store, site, request.contents)
        shared, certificate = shared_part(file), ""
        if request.accepts:
            if sites.load(self._store, site.name) != invited:  # the check of a large file takes seconds
                raise InvitationRefused(f"The invitation for {site.name} has just been withdrawn or replaced.")
            if request.contents is not None and arrival == "with rows":
                self._make_room(file, site, request.contents.highest_ids)
            if is_replacing:
                returns.retire_node(self._store, site.name)
            certificate = site_certificate(authority, site.name, request.signing_request)
            certificates = (*(() if is_replacing else site.certificates), certificate)[-CERTIFICATES_MAX:]
            with self._store.bucket.batch(sync=True):
                if request.contents is not None and arrival == "returning":
                    returns.resume(file, self._store, site.system, request.contents)
                sites.save(self._store, replace(site, certificates=certificates, is_unused=False))
            log.info("The site %s has accepted its invitation.", site.name, extra={"notice": True})
        cluster, is_known = msgspec.structs.asdict(self._hub.node.config.cluster), _has_key(invited, request)
        return Offer(
            site.system, self._store.name, cluster, shared, is_known, self._tls.material.ca, certificate, arrival,
            stored_namings(self._store, site.source), notes_for_joined(file, site, has_rows=arrival == "with rows"),
            has_relay=True,
        )  # fmt: skip

    def _make_room(self, file: HubConfig, site: Site, highest_ids: dict[str, int]) -> None:
        try:
            make_room(file, self._store, site, highest_ids)
        except Unavailable as error:
            text = f"The office cannot move its ids past those of this database. {file.redact(str(error))}"
            raise InvitationRefused(text, hint=f"Repeat this command once that is fixed. {STILL_VALID}") from None

    def _admitted(self, invited: Site, request: Request) -> tuple[Site, Arrival | None]:
        """Return the site's entry as it would be once it has joined.  Raises InvitationRefused."""
        site, arrival = replace(invited, type=request.type, has_series=invited.has_series or request.has_series), None
        if request.contents is not None:
            site, arrival = admit(self._hub.config, self._store, site, request.contents, force=request.force)
        is_stranger = invited.state == "joined" and not _has_key(invited, request)
        if is_stranger and arrival != "returning" and (arrival or request.accepts):
            raise InvitationRefused(
                f"{site.name} has joined with another directory, and this is not the database that it has used.",
                hint=f"Pass that one's URL. To go on with this one, run `crdtsync hub remove FILE --site {site.name} "
                "--force` at the office, and invite the site again.",
            )
        return replace(site, state="joined"), arrival

    def _require_absence(self, name: str) -> None:
        """Raise InvitationRefused if the site's node stays in contact.  Two nodes must not run one database."""
        for _ in looks(ABSENCE_SECONDS, clock=self._store.clock):
            if contacts.absences(self._store).get(name, math.inf) is not None:
                return
        hint = f"Stop it, or wait a minute if its machine has just failed. Then repeat this command. {STILL_VALID}"
        raise InvitationRefused(f"The former node of {name} is still in contact with the office.", hint=hint)

    def _file_with(self, site: Site) -> HubConfig:
        """Return the file that the hub would run.  Raises InvitationRefused if it could not."""
        try:
            file = with_additions(self._hub.config, self._store, joining=site)
            self._hub.check_file(file)
        except ConfigError as error:
            text = f"The office's file cannot take this {site.type} database. {error.message.splitlines()[0]}"
            hint = "After a change of that file, run `crdtsync hub reload` there, and repeat this command."
            raise InvitationRefused(text, hint=hint) from None
        return file

    def _await_adoption(self, name: str, system: str) -> None:
        """Wait until the relay has filled the site's bucket.  The site's hub waits for that if it takes longer."""
        copy, key = sites.copy_of(self._store, name), sites.SITES + name
        for _ in looks(ADOPTION_SECONDS, clock=self._store.clock):
            is_current = system in sites.load_file(copy).sites and copy.rows.get(key) == self._store.rows.get(key)
            if is_current or sites.members_among(self._store, [name]):
                return


def _has_key(site: Site, request: Request) -> bool:
    """Return whether the site has accepted with this key before."""
    return site.state == "joined" and has_key_of(request.signing_request, site.certificates[-1])
