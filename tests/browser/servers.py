"""A cluster of `crdtsync start` processes that accept the tokens of clerks."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.ports import free_address
from crdtsync.testing.identity_provider import IdentityProvider
from tests.browser.products import PATIENCE, PREFIX, Product, products_of
from tests.cli.running import READY, Process, call
from tests.system.integration.waiting import eventually


class Server:
    """It keeps its directory and its addresses over restarts. Its traffic with other nodes goes through `network`."""

    def __init__(
        self, name: str, folder: Path, network: ProxyNetwork, provider: IdentityProvider, flags: Sequence[str]
    ) -> None:
        self.name, self.directory = name, folder / name
        self.peers, self.http = network.address(name), free_address()
        self._network, self._provider, self._flags = network, provider, flags
        self._process: Process | None = None

    @property
    def running(self) -> bool:
        return self._process is not None

    def start(self) -> None:
        login = self._provider.settings
        self._process = Process(
            str(self.directory),
            *("--name", self.name, "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0", "--http", self.http),
            *("--advertise", self.peers, "--connect-proxy", self._network.outbound_address(self.name)),
            *("--login-keys", login["login_keys"], "--login-issuer", login["login_issuer"]),
            *("--login-audience", *login["login_audience"], "--reconnect-max", "0.5", *self._flags),
        )
        self._process.wait_for(READY)
        self._network.set_target(self.name, self._process.addresses["peers"])

    def kill(self) -> None:
        """SIGKILL. Fails if the process had ended by itself or has logged a traceback."""
        process, self._process = self._process, None
        if process is None:
            return
        code = process.end(signal.SIGKILL)
        with self.directory.with_suffix(".log").open("a") as log:
            log.write(process.stderr)
        assert code == -signal.SIGKILL and "Traceback" not in process.stderr, process.stderr

    def cut(self) -> None:
        """Separate it from the other nodes. Browsers still reach it."""
        self._network.cut(self.name)

    def heal(self) -> None:
        self._network.heal(self.name)

    def command(self, *arguments: str) -> str:
        done = call(*arguments, "--node", str(self.directory))
        assert done.code == 0, done
        return done.out

    def products(self) -> dict[str, Product] | None:
        """Return None while it does not answer clerks."""
        headers = {"Authorization": f"Bearer {self._provider.token('auditor', 3600, roles=['clerk'])}"}
        request = Request(f"http://{self.http}/api/v1/objects?prefix={PREFIX}", headers=headers)
        try:
            with urlopen(request, timeout=PATIENCE) as response:
                return products_of((item["key"], item["value"]) for item in json.load(response)["objects"])
        except HTTPError as error:
            with error:
                assert error.code == 503, error.read()
            return None


@contextmanager
def cluster(
    folder: Path, names: Sequence[str], provider: IdentityProvider, origin: str, *flags: str
) -> Iterator[list[Server]]:
    """Run a server for each name. Pages from `origin` may use them."""
    with ExitStack() as stack:
        network = stack.enter_context(closing(ProxyNetwork(names)))
        servers: list[Server] = []
        for name in names:
            join = ["--join", servers[0].peers] if servers else []
            servers.append(Server(name, folder, network, provider, ["--http-origins", origin, *join, *flags]))
            stack.callback(servers[-1].kill)
            servers[-1].start()
        servers[0].command("access", "role", "allow", "login:clerk", "--read", PREFIX, "--write", PREFIX)
        servers[0].command("access", "enable")
        eventually(lambda: all(server.products() is not None for server in servers))
        yield servers
