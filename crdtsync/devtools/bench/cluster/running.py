"""The bucket that a benchmark borrows in a running cluster. It writes and deletes only keys under `PREFIX` there.

The command's own process deletes them, because the processes of a sample are killed when it is interrupted.
"""

from __future__ import annotations

import secrets
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from crdtsync.errors import ConfigError, CrdtsyncError, EnvironmentFault, InvalidToken, WaitTimeout

if TYPE_CHECKING:
    from crdtsync.client import Client

PREFIX = "crdtsync-bench:"  # an application may begin to use a bucket that was empty
PASSES_MAX = 5
PASS_PAUSE = 0.2  # seconds before each pass, in which a node finishes the last request of a killed client


def new_bucket_name() -> str:
    """Return a name that no application and no other benchmark uses."""
    return f"crdtsync-bench-{secrets.token_hex(4)}"


@contextmanager
def borrowed(clients: Sequence[Client], bucket: str, say: Callable[[str], None]) -> Iterator[None]:
    """Check that the nodes replicate a bucket that is empty, and delete the benchmark's keys however the block ends.

    Each client is connected to one node. Raises ConfigError, the errors of a write, and EnvironmentFault if keys may
    be left.
    """
    _check_unused(clients, bucket)
    say(f"Writing to the bucket {bucket}. Its keys that begin with {PREFIX} will be deleted afterwards.")
    try:
        _check_replication(clients, bucket)
        yield
    finally:
        try:
            _empty(clients, bucket)
        except KeyboardInterrupt:
            say(f"The bucket {bucket} may still have keys. {_advice(bucket)}")
            raise
        say(f"The benchmark's keys are deleted from the bucket {bucket}.")


def _check_unused(clients: Sequence[Client], bucket: str) -> None:
    names = [client.name for client in clients]
    for client in clients:
        if names.count(client.name) > 1:
            raise ConfigError(f"Several addresses lead to the node {client.name}.", hint="Name each node once.")
        if _has_keys(client, bucket):
            text = f"The bucket {bucket} has keys at {client.address}, so something else uses it."
            raise ConfigError(text, hint="Name an empty bucket, or leave out --bucket.")


def _has_keys(client: Client, bucket: str, prefix: str = "") -> bool:
    return next(client.bucket(bucket).keys(prefix), None) is not None


def _check_replication(clients: Sequence[Client], bucket: str) -> None:
    """Send one write from the first node to all others, so that a wrong address is found before the load begins."""
    first, *others = clients
    first.bucket(bucket).lwwregister(f"{PREFIX}begun").set(True)
    token = first.bucket(bucket).token()
    for client in others:
        try:
            client.wait_for(token, client.config.timeout)
        except (InvalidToken, WaitTimeout) as error:
            text = f"A write at {first.address} did not reach {client.address}: {error.message}"
            raise ConfigError(text, hint="Name nodes of one cluster that reach each other.") from error


def _empty(clients: Sequence[Client], bucket: str) -> None:
    """Delete at every node until a pass finds nothing, since a deletion covers only what its node has received."""
    left, faults = list(clients), []
    for _ in range(PASSES_MAX):
        time.sleep(PASS_PAUSE)
        deleted = 0
        for client in left.copy():
            try:
                _catch_up(client, left, bucket)
                if _has_keys(client, bucket, PREFIX):
                    deleted += client.bucket(bucket).delete_prefix(PREFIX)
            except CrdtsyncError as error:  # the other nodes are still emptied
                left.remove(client)
                faults.append(f"{client.address}: {error.message}")
        if not deleted:
            break
    else:
        faults.append("Something still writes to it.")
    if faults:
        text = f"The bucket {bucket} may still have keys. {' '.join(faults)}"
        raise EnvironmentFault(text, hint=_advice(bucket), changed="")


def _catch_up(client: Client, clients: Sequence[Client], bucket: str) -> None:
    """Let a node receive what the others have. If that fails, each still deletes its own keys."""
    for other in clients:
        if other is not client:
            with suppress(CrdtsyncError):
                client.wait_for(other.bucket(bucket).token(), client.config.timeout)


def _advice(bucket: str) -> str:
    command = f"crdtsync delete --prefix {PREFIX} --bucket {shlex.quote(bucket)} --node ADDRESS"
    return f"When all nodes are up, run: {command}"
