"""Operations on a key or field as a whole, with which a client builds a cache that is atomic on one node.

`require` makes the rest of its batch conditional. `increment` treats a register and the counter beside it as one
integer, as the Redis listener does: the register holds the number that was set, and the counter what was added since.
The later of two concurrent sets wins, and increments add up. A caller that sets the register must reset the counter.

Both raise KeyError if their condition fails, which rolls the batch back. That is ordinary, and is not logged.
"""

from __future__ import annotations

from crdtsync.datatypes import expiry, lwwregister, pncounter
from crdtsync.errors import InvalidValue
from crdtsync.kernels import row_latest
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import STEP, VALUE, Txn, Verb


def require(txn: Txn, place: Place, payload: bytes) -> None:
    """Raise KeyError unless the object exists, or, if the argument is False, unless it is absent."""
    should_exist = values.load(payload)
    if type(should_exist) is not bool:
        raise InvalidValue("The argument of require must be true or false.", hint="")
    if expiry.is_visible(txn, place.prefix) != should_exist:
        raise KeyError(place.name)


def increment(txn: Txn, place: Place, step: int) -> int | None:
    """Add `step` to the counter beside a register, and return the sum of the two.

    Returns None and adds nothing if the register holds no int. Raises KeyError if it is empty, and CounterOverflow.
    """
    scope = expiry.scope_of(place)
    image = txn.get(scope + lwwregister.CODE)
    payload = None if image is None else row_latest(image)[3]
    if payload is None:
        raise KeyError(place.name)
    start = values.load(payload)
    if type(start) is not int:
        return None
    counter = Place(place.name, place.fields, pncounter.CODE, scope + pncounter.CODE, place.levels)
    return start + pncounter.add_and_get(txn, counter, step)


VERBS = (
    REQUIRE := Verb("require", require, VALUE, writes=False),
    INCREMENT := Verb("increment", increment, STEP, writes=False, returns=True),
)
