"""Answers the sites that an office has invited, and signs their certificates."""

from __future__ import annotations

import logging
import threading

import msgspec
from msgspec.structs import replace

from crdtsync.daemon.sites.messages import ADOPTION_SECONDS, Offer, Refusal, Request
from crdtsync.errors import ConfigError, InvitationRefused
from crdtsync.hub import Hub, HubConfig
from crdtsync.hub.config.added import with_additions
from crdtsync.hub.config.sites.office import shared_part
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.store import sites
from crdtsync.hub.store.sites import Site
from crdtsync.node.calls import Answering
from crdtsync.security.invitations import has_key_of, load_authority, site_certificate
from crdtsync.transport.base import ENROL

log = logging.getLogger("crdtsync.hub")

CERTIFICATES_MAX = 4  # that the registry keeps of one site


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
            with self._lock:
                offer = self._offer(self._invited(name, id, request), request)
            if request.accepts:
                self._await_adoption(offer.system)
        except (InvitationRefused, ConfigError) as error:
            log.warning("The site %s cannot join. %s", name, error.message)
            return msgspec.msgpack.encode(Refusal(error.message, error.hint))
        return msgspec.msgpack.encode(offer)

    def _invited(self, name: str, id: str, request: Request) -> Site:
        """Return the site's entry.  Raises InvitationRefused."""
        site = sites.load(self._store, name)
        if site is None or site.state == "removed" or site.invitation != id:
            raise InvitationRefused(f"The invitation for {name} has been withdrawn, or replaced by a later one.")
        if site.state == "joined" and not has_key_of(request.signing_request, site.certificates[-1]):
            raise InvitationRefused(
                f"The invitation has been used: {name} has joined with another directory.",
                hint=f"If that is lost or was not yours, run at the office: crdtsync hub remove FILE --site {name}",
            )
        if site.state == "joined" and site.type != request.type:
            raise InvitationRefused(f"{name} has joined with a {site.type} database.", hint="Pass that one's URL.")
        return site

    def _offer(self, invited: Site, request: Request) -> Offer:
        authority = load_authority(self._tls.paths.tls_ca)
        site, certificate = replace(invited, state="joined", type=request.type), ""
        shared = shared_part(self._file_with(site))
        if request.accepts:
            if sites.load(self._store, site.name) != invited:  # the check of a large file takes seconds
                raise InvitationRefused(f"The invitation for {site.name} has just been withdrawn or replaced.")
            certificate = site_certificate(authority, site.name, request.signing_request)
            sites.save(self._store, replace(site, certificates=(*site.certificates, certificate)[-CERTIFICATES_MAX:]))
            log.info("The site %s has accepted its invitation.", site.name, extra={"notice": True})
        cluster = msgspec.structs.asdict(self._hub.node.config.cluster)
        return Offer(
            site.system,
            self._store.name,
            cluster,
            shared,
            invited.state == "joined",
            self._tls.material.ca,
            certificate,
        )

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

    def _await_adoption(self, system: str) -> None:
        """Wait until the stored file has the site, so that the site's first copy of the store has its flows.

        The site's hub takes them as a reload if they come later.
        """
        for _ in looks(ADOPTION_SECONDS, clock=self._store.clock):
            if system in sites.load_file(self._store).sites:
                return
