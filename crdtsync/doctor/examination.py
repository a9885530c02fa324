"""Runs the checks that apply to what the user gave: settings, a data directory, running nodes, or none of them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from crdtsync.client import Client
from crdtsync.client.admin import AdminClient
from crdtsync.client.sync.connection import connection_of
from crdtsync.config import Config, is_socket, is_wildcard, split_address
from crdtsync.daemon.settings import sources
from crdtsync.doctor import certificates, cluster, disk, login, ports
from crdtsync.doctor.findings import ERROR, OK, WARNING, Finding, from_error
from crdtsync.doctor.installation import check_installation
from crdtsync.errors import ConfigError, CrdtsyncError, Denied, Unreachable
from crdtsync.security.keypair import Material
from crdtsync.sharing.sockets import address_in, default_admin
from crdtsync.storage.filenames import SOCKET

Connect = Callable[[str, Config], Client]  # connects to an address, with the security settings of the Config
SETTINGS_FIX = "Correct the setting; `crdtsync config schema` lists them."


def examine(
    given: list[sources.Given], for_node: bool, addresses: Sequence[str], connect: Connect
) -> Iterator[Finding]:
    """Yield all findings. `for_node`: the settings describe a node on this machine, not only how to reach others."""
    if problems := sources.problems(given):
        yield from check_installation(None)
        yield from (from_error("settings", problem, SETTINGS_FIX) for problem in problems)
        return
    settings = sources.effective(given)
    yield from check_installation(settings.service if for_node else None)
    yield from Examination(settings, connect).run(for_node, addresses)


class Examination:
    """The checks that need valid settings."""

    def __init__(self, settings: sources.Effective, connect: Connect) -> None:
        self._settings, self._config, self._connect = settings, settings.config, connect
        self._material: Material | None = None
        self._described: list[cluster.Described] = []

    def run(self, for_node: bool, addresses: Sequence[str]) -> Iterator[Finding]:
        """Yield the findings about the local node, if `for_node`, and about the nodes at `addresses`."""
        if self._config.tls_cert:
            self._material, findings = certificates.check_files(self._config, for_node)
            yield from findings
        if for_node:
            yield from self._local_node(elsewhere=bool(addresses))
        for address in addresses:
            yield from self._node(address, local=False)
        yield from cluster.compare(self._described)

    @property
    def _can_dial(self) -> bool:
        return self._material is not None or not self._config.tls_cert

    def _local_node(self, elsewhere: bool) -> Iterator[Finding]:
        service, config = self._settings.service, self._config
        yield Finding(OK, "settings", "The settings are valid.")
        if service.http_cert:
            yield from certificates.check_https(service.http_cert, service.http_key)
        yield from login.check_settings(self._settings.web)
        if service.directory:
            directory = Path(service.directory)
            yield from disk.check_directory(directory, config)
            yield from self._process(directory)
            founded = disk.has_store(directory)
        else:
            founded = True  # unknown, so an unreachable seed is only a warning
            fix = "Pass the data directory as DIR."
            yield Finding(WARNING, "directory", "The settings name no directory, so no disk was checked.", fix)
            if not elsewhere:  # otherwise the named node may be the one that holds these ports
                yield from ports.check_listeners(self._settings, "")
        if config.join and self._can_dial:
            waits = bool(self._settings.values.get("bootstrap_expect"))
            yield from ports.check_seeds(config, self._material, needed=not founded and not waits)

    def _process(self, directory: Path) -> Iterator[Finding]:
        """Ask the node that runs in a directory or, if there is none, check that one could listen."""
        try:
            running = disk.is_locked(directory)
        except PermissionError:  # reported with the directory's permissions
            return
        except OSError as error:
            message = f"The lock file in {directory} cannot be locked: {error.strerror}."
            yield Finding(ERROR, "file-system", message, "Use a local file system, or one with working file locks.")
            return
        if not running:
            yield Finding(OK, "node", f"No node is running in {directory}.")
            yield from ports.check_listeners(self._settings, default_admin(directory))
        elif admin := _dialable(self._settings.service.admin):
            yield from self._node(admin, local=True)
        elif address := address_in(directory):
            yield from self._node(address, local=True)
        else:
            message = f"A process has {directory} open, but there is no {SOCKET}, so its status was not checked."
            fix = "If it is still starting, try again. If it has another admin address, pass that with --admin."
            yield Finding(WARNING, "node", message, fix)

    def _node(self, address: str, local: bool) -> Iterator[Finding]:
        is_socket = address.startswith("unix:") or Path(address).is_absolute()  # a directory stands for its socket
        if not self._can_dial and not is_socket:
            yield Finding(WARNING, "node", f"{address} was not checked.", "Fix the TLS files first.")
            return
        # A Unix socket needs no certificate, so it still works if the files are invalid.
        config = Config() if is_socket else self._config
        try:
            with self._connect(address, config) as client:
                answer = connection_of(client).caller.described
                described = cluster.Described(answer.node, answer.state, answer.version, answer.cluster)
                if described not in self._described:
                    self._described.append(described)
                    yield cluster.check_state(described, address)
                    yield from self._status(client, local)
        except CrdtsyncError as error:
            yield self._explain(address, error)

    def _explain(self, address: str, error: CrdtsyncError) -> Finding:
        cause, path = None, Path(address.removeprefix("unix:"))
        if isinstance(error, Unreachable) and address.startswith("unix:") and path.name == SOCKET:
            cause = disk.explain_silence(path.parent, error.message)
        elif not isinstance(error, ConfigError | Denied) and not Path(address).is_absolute():
            cause = ports.explain_peer_port(address, self._config, self._material)
        return cause or from_error("node", error, ports.UNREACHABLE_FIX)

    def _status(self, client: Client, local: bool) -> list[Finding]:
        skipped = "Members, clocks and storage were not checked"
        try:
            admin = AdminClient(client)
            findings = list(cluster.check_status(admin.status(), self._config, local))
            if local and self._settings.web.login_keys:
                with suppress(Denied):  # only a node with access control on refuses to say
                    findings += login.check_enforced(admin.access()["enabled"])
            return findings
        except (Unreachable, Denied) as error:
            return [Finding(WARNING, "node", f"{skipped}: {error.message}", error.hint or ports.UNREACHABLE_FIX)]
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            message = f"{skipped}: this version cannot read the node's status ({error!r})."
            return [Finding(WARNING, "version", message, "Run the doctor of the node's version.")]


def _dialable(admin: str) -> str:
    """Return where this machine reaches a configured admin listener, or "" if the setting does not say."""
    if not admin or is_socket("admin", admin):
        return admin
    host, port = split_address("admin", admin)
    if not port:
        return ""
    return f"{'[::1]' if ':' in host else '127.0.0.1'}:{port}" if is_wildcard(host) else admin
