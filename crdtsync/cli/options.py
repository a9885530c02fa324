"""Options that commands share, and `Remote`, which connects to the nodes that they select."""

from __future__ import annotations

import errno
import functools
import math
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.output import FORMS, Printer, say
from crdtsync.daemon.escape import safe
from crdtsync.errors import EnvironmentFault
from crdtsync.membership.workers import FOLDER as WORKERS_FOLDER
from crdtsync.settings.durations import parse_duration
from crdtsync.sharing.sockets import ADMIN_SOCKET, address_in
from crdtsync.support import utf8
from crdtsync.support.portable import host

if TYPE_CHECKING:
    from crdtsync.client import Client
    from crdtsync.client.admin import AdminClient
    from crdtsync.client.sync.bucket import RemoteBucket

Function = Callable[..., Any]
Decorator = Callable[[Function], Function]

DEFAULT_NODE = "127.0.0.1:7410"  # the default client address of `crdtsync start`
CONNECT_TIMEOUT = 5.0  # seconds allowed for connecting to a node and identifying it


class Number(click.FloatRange):
    """A FloatRange that refuses "nan", which click takes to be within every range."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"'nan' is not a valid {self.name}.", param, ctx)
        return number


class Duration(Number):
    """A range of seconds that also takes a unit, as in "10min"."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            seconds = parse_duration(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(f"{value!r}. {error}.", param, ctx)
        return super().convert(seconds, param, ctx)


SECONDS = Duration(min=0)


class TypeName(click.Choice):  # type: ignore[type-arg]  # older releases of click are not generic here
    """The name of a data type. The registry is imported on first use, so that commands start quickly."""

    def __init__(self) -> None:
        self.case_sensitive = True

    @functools.cached_property
    def choices(self) -> Sequence[str]:  # type: ignore[override]
        """Return the names of all types."""
        from crdtsync.datatypes.registry import BY_NAME

        return sorted(BY_NAME)


output_option: Decorator = click.option(
    "--output",
    "-o",
    type=click.Choice(FORMS),
    default="table",
    envvar="CRDTSYNC_OUTPUT",
    help="A table, one JSON document, or one JSON line per row.  [env: CRDTSYNC_OUTPUT; default: table]",
)
bucket_option: Decorator = click.option(
    "--bucket",
    "-b",
    default="default",
    envvar="CRDTSYNC_BUCKET",
    metavar="NAME",
    help="Bucket (key namespace) to use.  [env: CRDTSYNC_BUCKET; default: default]",
)
field_option: Decorator = click.option(
    "--field",
    "-f",
    multiple=True,
    metavar="NAME",
    help="Use this field of the map at KEY. Repeat it for nested maps.",
)
after_option: Decorator = click.option(
    "--after", metavar="TOKEN", help="First wait until the node has all writes that TOKEN covers."
)
json_option: Decorator = click.option(
    "--json", "as_json", is_flag=True, help="Parse values as JSON instead of plain text."
)
type_option: Decorator = click.option(
    "--type", "kind", type=TypeName(), metavar="TYPE", help="Only objects of this type."
)
ttl_option: Decorator = click.option(
    "--ttl", type=SECONDS, metavar="SECONDS", help="Expire the key, or with --field that field, after this time."
)


class Integer(click.IntRange):
    """An IntRange whose error says "not a valid integer" instead of click's "not a valid integer range"."""

    name = "integer"


class Instant(click.ParamType):  # type: ignore[type-arg]  # older releases of click are not generic here
    """A point in time: ISO 8601 with an offset."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> datetime:
        with suppress(ValueError):
            if (instant := datetime.fromisoformat(value)).tzinfo is not None:
                return instant
        raise click.BadParameter(f"{value!r} is not a time with an offset, such as 2026-01-31T09:30:00Z.", ctx, param)


class FilePath(click.Path):
    """A file path. Rejects devices, and named pipes, which could block forever waiting for a writer."""

    def __init__(self, exists: bool = False) -> None:
        super().__init__(exists=exists, dir_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        named_pipe = path.is_fifo() and path.resolve().exists()  # a shell's <(command) pipe is anonymous
        if named_pipe or path.is_block_device() or (path.is_char_device() and str(path) != os.devnull):
            self.fail(f"{safe(str(path))} is a {'named pipe' if named_pipe else 'device'}, not a file.", param, ctx)
        return path


class NodeName(click.types.StringParamType):
    """A `--node` value. CRDTSYNC_NODE is split at commas rather than spaces, which a directory name may contain."""

    envvar_list_splitter = ","


_CONNECTION: tuple[Decorator, ...] = (
    click.option(
        "--node",
        "-n",
        multiple=True,
        type=NodeName(),
        envvar="CRDTSYNC_NODE",
        metavar="ADDRESS",
        help="Node to connect to: host:port, unix:PATH, or a local node's data directory. Repeat it for failover."
        f"  [env: CRDTSYNC_NODE; default for data commands: {DEFAULT_NODE}]",
    ),
    click.option(
        "--timeout",
        type=Duration(min=0, min_open=True),
        default=15.0,
        envvar="CRDTSYNC_TIMEOUT",
        metavar="SECONDS",
        help="Timeout for each request.  [env: CRDTSYNC_TIMEOUT; default: 15]",
    ),
    click.option("--insecure", is_flag=True, envvar="CRDTSYNC_INSECURE", help="Allow plaintext to remote hosts."),
    click.option("--tls-ca", envvar="CRDTSYNC_TLS_CA", metavar="FILE", help="Trusted CA certificates (PEM)."),
    click.option("--tls-cert", envvar="CRDTSYNC_TLS_CERT", metavar="FILE", help="Client certificate (PEM)."),
    click.option("--tls-key", envvar="CRDTSYNC_TLS_KEY", metavar="FILE", help="Client private key (PEM)."),
    click.option(
        "--token-file",
        type=FilePath(exists=True),
        envvar="CRDTSYNC_TOKEN_FILE",
        metavar="FILE",
        help="File with an access token.  [env: CRDTSYNC_TOKEN_FILE, or the token itself in CRDTSYNC_TOKEN]",
    ),
)


class Remote:
    """The nodes that a command talks to."""

    def __init__(self, node: tuple[str, ...], timeout: float, output: str, **security: Any) -> None:
        self.nodes = [part for each in node or (DEFAULT_NODE,) for part in _split_nodes(each)]
        self.named, self.timeout, self.output = bool(node), timeout, output
        self.security = {name: value for name, value in security.items() if value}

    def client(self, nodes: Sequence[str] = ()) -> Client:
        """Connect to the first node that responds. Raises Unreachable, Denied or ConfigError."""
        addresses = [address_of(node) for node in nodes or self.nodes]
        return self._connect([*addresses, *(each for node in nodes or self.nodes for each in worker_sockets(node))])

    def one_client(self) -> Client:
        """Like `client`, but the client never fails over to another node."""
        with self.client() as client:
            return self._connect([client.address])

    def _connect(self, addresses: list[str], **settings: Any) -> Client:
        from crdtsync.client import connect

        connect_timeout = min(self.timeout, CONNECT_TIMEOUT)
        return connect(addresses, timeout=self.timeout, connect_timeout=connect_timeout, **settings, **self.security)

    @contextmanager
    def operator(self) -> Iterator[AdminClient]:
        """Connect to the Admin service of the selected node. Raises as `client` does, or click's UsageError."""
        from crdtsync.client.admin import AdminClient

        if not self.named:
            raise click.UsageError("No node given. Pass its data directory with --node DIR, or set CRDTSYNC_NODE.")
        if len(self.nodes) > 1:
            raise click.UsageError("This command applies to one node. Pass a single --node.")
        with self._connect([address_of(node) for node in self.nodes], attempts=1) as client:
            operator = AdminClient(client)
            try:
                yield operator
            except Exception:
                raise
            except BaseException:  # ^C or SIGTERM
                if operator.unanswered:
                    say("The node may still complete the request.")
                raise

    def bucket(self, client: Client, name: str, after: str | None = None) -> RemoteBucket:
        """Return a bucket, after waiting until the node has caught up with the token `after`."""
        if after:
            client.wait_for(after, self.timeout)
        return client.bucket(name)

    @property
    def printer(self) -> Printer:
        """Return a printer for the selected output format."""
        return Printer(self.output)


def refuse_on_windows(command: str) -> None:
    """Raise EnvironmentFault for a tool that controls and measures its processes as only Unix can."""
    if host.IS_WINDOWS:
        raise EnvironmentFault(f"`crdtsync {command}` does not work on Windows.", hint="Run it on Linux.")


def _split_nodes(node: str) -> list[str]:
    """Split a comma-separated list of nodes, unless the text names an existing directory."""
    return [node] if Path(node).is_dir() else [part.strip() for part in node.split(",") if part.strip()]


def worker_sockets(node: str) -> list[str]:
    """Return the admin sockets of the workers in a data directory, which like the node's need no certificate."""
    found = Path(node, WORKERS_FOLDER).glob(f"[0-9]*/{ADMIN_SOCKET}") if Path(node).is_dir() else ()
    return [f"unix:{socket}" for socket in sorted(found)]


def address_of(node: str) -> str:
    """Resolve a `--node` value: a data directory becomes the address of the node that runs in it."""
    if node.startswith("unix:"):
        return node
    if not Path(node).is_dir():
        if os.path.dirname(node) or ":" not in node:
            setting = "CRDTSYNC_NODE" if node == os.environ.get("CRDTSYNC_NODE") else "--node"
            where = "" if Path(node).is_absolute() else f" in {Path.cwd()}"
            raise click.UsageError(
                f"{setting} is {node!r}: there is no such directory{where}, and it is not host:port."
            )
        return node
    socket = Path(node) / ADMIN_SOCKET
    if not socket.is_socket():
        if shared := address_in(Path(node)):
            return shared
        raise ConnectionError(
            f"No node is running in {node}. Start it with `crdtsync start`, or start a program that opens it with "
            "shared=True. If you have, it may still be starting."
        )
    if not os.access(socket, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(socket))
    if "," in str(socket):
        raise click.UsageError(f"gRPC cannot connect to a path with a comma. Change into {node} and use --node .")
    return f"unix:{socket}"


def connection_options(function: Function) -> Function:
    """Add `--node` and the other connection options. The command receives a Remote as its first argument."""

    @functools.wraps(function)
    def command(node: tuple[str, ...], timeout: float, output: str = "table", **arguments: Any) -> Any:
        security = {name: arguments.pop(name) for name in ("insecure", "tls_ca", "tls_cert", "tls_key")}
        security["token"] = read_token(arguments.pop("token_file"))
        check_utf8(arguments)
        return function(Remote(node, timeout, output, **security), **arguments)

    decorated: Function = command
    for option in reversed(_CONNECTION):
        decorated = option(decorated)
    return decorated


def read_secret(file: Path, bytes_max: int) -> str:
    """Return the start of a text file. Raises click's UsageError, or OSError."""
    with file.open("rb") as opened:
        try:
            return utf8.decode(opened.read(bytes_max))
        except ValueError as error:
            raise click.UsageError(f"{safe(str(file))}: {error}.") from None


def read_token(file: Path | None) -> str:
    """Return the access token in a file or else in the environment, or "". No flag takes it, since `ps` shows flags."""
    if file is None:
        return os.environ.get("CRDTSYNC_TOKEN", "").strip()
    if not (token := read_secret(file, 1024).strip()):
        raise click.UsageError(f"--token-file {safe(str(file))} is empty.")
    return token


def check_utf8(arguments: Mapping[str, Any]) -> None:
    """Reject text arguments that are not UTF-8; paths may contain any bytes. Raises InvalidValue."""
    from crdtsync.errors import InvalidValue

    for name, value in arguments.items():
        for text in value if isinstance(value, tuple) else (value,):
            if isinstance(text, str) and any("\ud800" <= character <= "\udfff" for character in text):
                raise InvalidValue(f"{name.upper()} is not UTF-8: {os.fsencode(text)!r}.", hint="")


def remote_options(function: Function) -> Function:
    """Add the connection options and `--output`."""
    return connection_options(output_option(function))


# Admin commands use the Admin service. It listens only on the socket in the data directory, unless `--admin` is set.
operator_options = remote_options


def wait_option(default: float) -> Decorator:
    """Return the `--wait` option, which limits how long the operation may take on the node."""
    return click.option(
        "--wait", type=Duration(min=0, min_open=True), default=default, metavar="SECONDS",
        help=f"Maximum time to wait for completion.  [default: {default:g}]",
    )  # fmt: skip


def write_options(function: Function) -> Function:
    """Add the options that every write command has: `--bucket`, `--sync`, `--token` and the remote options."""
    for option in (
        click.option("--token", is_flag=True, help="Print this write's token, for `--after` on another node."),
        click.option("--sync", is_flag=True, help="Wait until the node has fsynced the write."),
        bucket_option,
        remote_options,
    ):
        function = option(function)
    return function
