"""Mutual TLS for the gRPC transport: secure ports and channels, and the identity of peers.

The accepting side reads the peer's identity from its certificate. gRPC does not expose the certificate to the dialling
side, but it does verify a given DNS name, and every node's certificate has a DNS name unique to that node. A dial
therefore has two steps: call `Introduce` on whichever node is at the address to learn its name, then connect again and
require the certificate for that name.

Without TLS, a loopback port links only the nodes of one user, in both directions (`security.loopback`).

The TLS hello names the dialled host, so that a shared port can route it. `security.hello` describes the fallback.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import grpc
import grpc.aio

from crdtsync.config import SITE_ROLE, Config, is_loopback, split_address
from crdtsync.errors import BadIdentity
from crdtsync.security.credentials import (
    ServerCredentials,
    caller,
    channel_credentials,
    invitation_of,
    is_site,
    name_options,
    node_certificate,
    peer_address,
)
from crdtsync.security.diagnosis import TIMEOUT, Diagnosis, certificate_at, diagnose
from crdtsync.security.failed_handshakes import FailedHandshakes
from crdtsync.security.files import DATES_HINT, TlsFiles
from crdtsync.security.hello import host_name
from crdtsync.security.identity import ANY_NODE, EDGE, NODE, server_name
from crdtsync.security.loopback import TRUST_PORT, distrust_caller, distrust_listener, loopback_address
from crdtsync.security.revocations import NodeCertificate
from crdtsync.support.clock import monotonic
from crdtsync.support.portable.socket_owners import Address
from crdtsync.support.threads import run_in_thread

aio: Any = grpc.aio
log = logging.getLogger("crdtsync.transport")

DIAGNOSIS_INTERVAL = 10.0  # minimum seconds between two probes of an unreachable address
ADDRESSES_MAX = 1024  # addresses for which node names and failures are cached
ONE_USER = "Run all nodes as one user, or give them certificates with `crdtsync tls`."


class Encryption:
    """The TLS state of one transport, or its plaintext equivalent.

    Uses `files` if given, otherwise the files named in the settings. Raises CertificateError.
    """

    def __init__(self, config: Config, files: TlsFiles | None, count: Callable[[str, int], None]) -> None:
        self._config, self._count = config, count
        self.files = files if files is not None else TlsFiles.of(config)
        self._owns_files = files is None
        self._names: OrderedDict[str, str] = OrderedDict()  # address -> the node that was verified there
        self._hellos: OrderedDict[str, str] = OrderedDict()  # address -> the host in the hello that worked, or ""
        self._resolved_from: OrderedDict[str, str] = OrderedDict()  # "ip:port" -> the "host:port" that led to it
        self._credentials = ServerCredentials(self.files) if self.files is not None else None
        self._handshakes = FailedHandshakes(count)
        self._diagnoses: OrderedDict[str, tuple[float, Diagnosis]] = OrderedDict()
        self._warned = False
        self._loopback: Address | None = None  # the port, if it is on loopback and has no TLS

    @property
    def kind(self) -> str:
        """ "tls" or "plaintext"."""
        return "plaintext" if self.files is None else "tls"

    @property
    def name(self) -> str:
        """The node name in our certificate, or "" without TLS."""
        return "" if self.files is None else self.files.identity.name

    def start(self, changed: Callable[[], None]) -> None:
        """Start watching the TLS files, and call `changed` after each reload."""
        if self.files is not None:
            self.files.on_change(changed)
            self.files.start()

    def stop(self, changed: Callable[[], None]) -> None:
        """Unregister `changed`. Stop watching the files, unless they were passed in."""
        if self.files is not None:
            self.files.forget(changed)
            if self._owns_files:
                self.files.stop()

    # -- serving
    def add_port(self, server: Any, target: str) -> int:
        """Bind the server to `target` and return the port. gRPC raises RuntimeError on failure."""
        if self._credentials is None:
            self.note_plaintext("listens", target)
            port = int(server.add_insecure_port(target))
            self._loopback = loopback_address(f"{target.rpartition(':')[0]}:{port}")
            return port
        return int(server.add_secure_port(target, self._credentials.grpc))

    def note_plaintext(self, what: str, address: str) -> None:
        """Count a use of plaintext on a non-loopback address, and log a warning the first time."""
        if self.files is not None or is_loopback(split_address("The address", address)[0]):
            return
        self._count("insecure_" + what, 1)
        if not self._warned:
            self._warned = True
            log.warning("This node %s %s without TLS (insecure=True). Anyone on the network can read and change the "
                        "data. Set tls_ca, tls_cert and tls_key.", what, address)  # fmt: skip

    def caller(self, context: Any, *, first: bool = True) -> tuple[str, str | None]:
        """Return the calling node's name and edge role, or ("", None) without TLS. A member has the role None.

        `first` says whether this is the first call on its connection. Raises BadIdentity if the caller is not a node,
        or is another user of the machine, and Revoked.
        """
        if self.files is None:
            if self._loopback is not None and (reason := distrust_caller(peer_address(context), self._loopback)):
                raise BadIdentity(f"{reason} {ONE_USER}", hint="")
            return "", None
        if first:
            self._handshakes.arrived()
        identity = caller(context, edges=True)
        if identity.role not in (NODE, EDGE):
            raise BadIdentity(f"The certificate belongs to {identity}, but only nodes may replicate.", hint="")
        self.files.revocations.check(node_certificate(context))
        return identity.name, SITE_ROLE if is_site(context) else identity.edge_role or None

    def invitation(self, context: Any, *, first: bool) -> str:
        """Return "SITE/ID" if the caller has the certificate of an invitation, or "". `first` is as for `caller`."""
        invitation = "" if self.files is None else invitation_of(context)
        if invitation and first:
            self._handshakes.arrived()
        return invitation

    def refusal(self, certificate: NodeCertificate | None) -> str:
        """Return why a peer's certificate is revoked, or ""."""
        return "" if self.files is None else self.files.revocations.refusal(certificate)

    def check_handshakes(self) -> None:
        """Count and log the connections that never made a call. Called periodically."""
        if self._credentials is not None:
            self._handshakes.check(self._credentials.begun)

    # -- dialling
    def resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        """Record the addresses of a seed's name, because the engine dials those."""
        for address in addresses:
            _put(self._resolved_from, address, name)

    def hellos(self, address: str) -> list[str]:
        """Return the hosts to try in the TLS hello, in order. "" stands for the node's fixed name."""
        host = host_name(self._resolved_from.get(address, address)) if self.files is not None else ""
        if not host:
            return [""]
        return ["", host] if self._hellos.get(address) == "" else [host, ""]

    def channel(self, target: str, options: list[tuple[str, Any]], node: str, host: str, api: Any = aio) -> Any:
        """Open a channel that accepts only the certificate of `node`, or of any node if `node` is "".

        `host` is one of `hellos`. `api` is the module `grpc.aio`, or `grpc` for a blocking channel.
        """
        if self.files is None:
            return api.insecure_channel(target, options)
        name = name_options(self.expected(node), host)
        return api.secure_channel(target, channel_credentials(self.files), [*options, *name])

    def distrust(self, address: str) -> str:
        """Return why nothing may be sent to a loopback address that another user may have taken, or ""."""
        if self.files is not None or self._config.insecure or self._config.connect_proxy:
            return ""
        return (reason := distrust_listener(address)) and f"{reason} {TRUST_PORT}"

    async def certificate_of(self, node: str, address: str, host: str) -> NodeCertificate:
        """Return what is known of the certificate of a node that is about to be dialled. Raises OSError.

        gRPC verifies only its name. If that name has been revoked, a separate handshake tells a new certificate.
        """
        unknown, config = NodeCertificate(node), self._config
        if self.files is None or not self.refusal(unknown):
            return unknown
        probe = (
            address,
            self.files.material,
            host or self.expected(node),
            config.connect_proxy,
            config.connect_timeout,
        )
        found = NodeCertificate.of_details(await run_in_thread(certificate_at, *probe))
        return found if found is not None and found.node == node else unknown

    def expected(self, node: str) -> str:
        """Return the DNS name that the peer's certificate must have, or "" without TLS."""
        return "" if self.files is None else server_name(node) if node else ANY_NODE

    def known(self, address: str) -> str:
        """Return the node last verified at an address, or "". A different node may be there now."""
        return self._names.get(address, "")

    def reached(self, address: str, node: str, host: str) -> None:
        """Record a successful link to `node` ("" without TLS) and discard the address's cached diagnosis."""
        _put(self._names, address, node)
        _put(self._hellos, address, host)
        self._diagnoses.pop(address, None)
        if self.files is not None:
            self.files.rejections.record(address, None)

    def forget(self, address: str) -> None:
        """Forget which node was at an address, since it may have been replaced."""
        self._names.pop(address, None)

    async def explain(self, address: str, node: str, reason: str) -> tuple[str, bool]:
        """Return why a dial failed and whether TLS is misconfigured.

        Probes the address, and falls back on gRPC's `reason` if the probe finds nothing wrong.
        """
        if self.files is not None and self.files.out_of_date:
            return f"{self.files.out_of_date} {DATES_HINT}", True
        try:
            async with asyncio.timeout(2 * TIMEOUT):  # DNS resolution has no timeout of its own
                diagnosis = await self._diagnosis(address, node)
        except (TimeoutError, RuntimeError):  # RuntimeError: no thread can be started while the process exits
            return reason, False
        if diagnosis.code == "fine":
            return reason, False
        if diagnosis.code == "unreachable":
            return f"{reason.partition(':')[0]}: {diagnosis.text}", False
        self._count("tls_mistakes_" + diagnosis.code, 1)
        return f"{diagnosis.text} {diagnosis.hint}".rstrip(), True

    async def _diagnosis(self, address: str, node: str) -> Diagnosis:
        at, diagnosis = self._diagnoses.get(address, (float("-inf"), Diagnosis("fine", "")))
        if monotonic() - at < DIAGNOSIS_INTERVAL:
            return diagnosis
        material = None if self.files is None else self.files.material
        diagnosis = await run_in_thread(diagnose, address, material, self.expected(node), self._config.connect_proxy)
        _put(self._diagnoses, address, (monotonic(), diagnosis))
        if self.files is not None:
            self.files.rejections.record(address, diagnosis)
        return diagnosis


def _put(table: OrderedDict[str, Any], key: str, value: Any) -> None:
    """Insert an entry, and evict the oldest if the table is full."""
    table[key] = value
    table.move_to_end(key)
    if len(table) > ADDRESSES_MAX:
        table.popitem(last=False)
