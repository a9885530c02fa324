"""Session tokens: a reader's position, as a string that every node of the cluster understands.

    "c1." + base64url of (crc32 of the rest, 4 bytes big-endian; MessagePack of
          [origin, [[bucket, [actor, seq, actor, seq, ...]], ...]], buckets and actors ascending)

`origin` is the cluster id. A store that has never had a peer uses its node name instead. Such a token is valid only on
that store, and stays valid after the store gets its first peer. Its actor is a run of that store; see
`storage/feed/private_runs.py`. A token sets no condition on a bucket that it omits.
"""

from __future__ import annotations

from itertools import chain

import msgspec

from crdtsync.errors import InvalidToken
from crdtsync.kernels import token_unwrap, token_wrap

PREFIX = "c1."
TOKEN_MAX = 16 * 1024 * 1024  # characters; a longer token is rejected without being decoded
Clocks = dict[str, dict[int, int]]  # bucket -> version vector, keyed by actor id


class _Content(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    origin: int | str
    clocks: list[tuple[str, list[int]]]


_decoder = msgspec.msgpack.Decoder(_Content)
_encoder = msgspec.msgpack.Encoder()


def make_token(origin: int | str, clocks: Clocks) -> str:
    """Encode `clocks` as a token. Equal version vectors give equal tokens."""
    flat = [(name, list(chain.from_iterable(sorted(clocks[name].items())))) for name in sorted(clocks)]
    return token_wrap(_encoder.encode(_Content(origin, flat)))


def read_token(token: str, origins: tuple[int | str, ...]) -> Clocks:
    """Return the version vectors in a token. Raises InvalidToken if it is malformed or not from one of `origins`."""
    origin, clocks = open_token(token)
    if origin not in origins:
        raise InvalidToken("A token comes from another cluster.", hint="Use it on a node of the cluster it came from.")
    return clocks


def open_token(token: str) -> tuple[int | str, Clocks]:
    """Return the origin and version vectors of a token from any cluster. Raises InvalidToken if it is malformed."""
    if type(token) is not str or not token.startswith(PREFIX) or len(token) > TOKEN_MAX:
        raise InvalidToken("This is not a token.", hint="Pass the unmodified value from token() or from a change.")
    packed = token_unwrap(token)
    try:
        content = None if packed is None else _decoder.decode(packed)
    except msgspec.DecodeError:
        content = None
    if content is None:
        raise InvalidToken("A token is truncated or altered.")
    clocks = {name: dict(zip(flat[::2], flat[1::2], strict=False)) for name, flat in content.clocks}
    for clock in clocks.values():
        if not all(0 <= actor < 2**64 and 0 < seq < 2**64 for actor, seq in clock.items()):
            raise InvalidToken("A token has an actor id or a sequence number that is out of range.")
    return content.origin, clocks
