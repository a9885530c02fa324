"""Signs that a site was given a record, so that the site can prove this to an office which has forgotten it.

A restored office gets its lost writes back from the sites, but cannot tell them from rows that a site has made up.  So
a record comes with a *grant* in the site's bucket, whose HMAC only the office can compute.  The office revokes the
grant when it takes the record away, or an old backup of the site's node would open that record again.
"""

from __future__ import annotations

import hmac
import secrets

import msgspec

from crdtsync.hub.kit import codec
from crdtsync.hub.relay.copy import Row, Writes
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.state import State

# These two stay in the hub's bucket.
SECRETS = sites.ROOT + "grant-secrets/"  # + system
REVOKED = sites.ROOT + "revoked-grants/"  # + digest of a system and a record: the lowest number that is still valid
GRANTS = sites.ROOT + "grants/"  # + entity/key, in the site's bucket: a `Grant`
SIGNATURE_BYTES = 16


class Grant(msgspec.Struct, array_like=True, frozen=True):
    number: int  # how often the record had been taken from the site before
    signature: bytes
    is_recovered: bool = False  # it is all that a restored office knows of the site's claim to the record


_decode_grant = codec.decoder(Grant)


class Grants:
    """Reads and makes those of one site."""

    def __init__(self, hub: State, system: str, site: State) -> None:
        self._hub, self._system, self._site = hub, system, site
        if hub.rows.get(SECRETS + system) is None:
            hub.rows.put(SECRETS + system, secrets.token_bytes(32))
        self._secret: bytes = hub.rows.get(SECRETS + system)

    def valid(self, entity: str, key: str) -> Grant | None:
        if (packed := _row(entity, key).read(self._site)) is None:
            return None
        try:
            grant = _decode_grant(packed)
        except msgspec.DecodeError:
            return None
        is_genuine = hmac.compare_digest(grant.signature, self._signature(entity, key, grant.number))
        return grant if is_genuine and grant.number >= self._lowest_valid(entity, key) else None

    def issue(self, entity: str, key: str, *, is_recovered: bool = False) -> Writes:
        """Return the writes to the site's bucket."""
        number, row = self._lowest_valid(entity, key), _row(entity, key)
        packed = codec.pack(Grant(number, self._signature(entity, key, number), is_recovered))
        return {} if packed == row.read(self._site) else {row: packed}

    def revoke(self, entity: str, key: str) -> Writes:
        """Return the writes to the site's bucket."""
        if (grant := self.valid(entity, key)) is not None:
            self._hub.rows.put(self._revocation(entity, key), grant.number + 1)
        return {} if _row(entity, key).read(self._site) is None else {_row(entity, key): None}

    def _lowest_valid(self, entity: str, key: str) -> int:
        return int(self._hub.rows.get(self._revocation(entity, key), 0))

    def _revocation(self, entity: str, key: str) -> str:
        return REVOKED + state.digest(self._system, entity, key)

    def _signature(self, entity: str, key: str, number: int) -> bytes:
        return hmac.digest(self._secret, codec.pack([entity, key, number]), "sha256")[:SIGNATURE_BYTES]


def revoke_all(hub: State, system: str) -> None:
    hub.rows.delete(SECRETS + system)


def _row(entity: str, key: str) -> Row:
    return Row(False, f"{GRANTS}{entity}/{key}")
