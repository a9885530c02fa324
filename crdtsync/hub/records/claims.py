"""The rows of a system that the hub may not simply write to.  Any other row under a record's key is the hub's.

Only these exceptions are stored, so a target that was empty at first costs nothing.  They belong to the table and its
key, and not to the flow's name.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.gate_policy import Cause
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

CLAIMS = state.ROOT + "claims/"  # + `table_id`/key: a `Claim`
CLAIMED = state.ROOT + "claimed/"  # + `table_id`: it may have claims
WITHHELD = state.ROOT + "withheld/"  # + `table_id`: when a write was last withheld, until none is left
SURVEYS = state.ROOT + "surveys/"  # + `table_id`: a `Survey`

# `foreign`: the hub has neither written nor adopted the row.  `held`: a write to it waits for the policy or a person.
# `allowed`: that write may go.  `spared`: a person has decided against it.
Status = Literal["foreign", "held", "allowed", "spared"]


class Claim(Struct, array_like=True, frozen=True):
    """It is stored as a list of its fields, so only append."""

    status: Status
    is_own: bool = False  # the row is the hub's, and the claim is only about its deletion
    cause: Cause = "first copy"  # of the write that is held or allowed, like the following
    is_deletion: bool = False
    example: str = ""
    conflict: str = ""  # that has shown the write to a person


class Survey(Struct, array_like=True, frozen=True):
    """Whether the hub has noted the rows that a target had before its first write."""

    is_done: bool = False
    cause: Cause = "first copy"  # of the writes to those rows
    fingerprint: str = ""  # of the flow that has last delivered all its records
    time: float = 0  # when it was done
    has_unlisted_rows: bool = False  # of the hub's, which a restricted flow has to list before it writes


UNSURVEYED = "?"  # in place of that fingerprint, during a first copy into a target that could not be listed
FOREIGN = Claim("foreign")
_decode_claim = codec.decoder(Claim)
_decode_survey = codec.decoder(Survey)


def table_id(flow: Flow) -> str:
    return _table_id(flow, flow.link)


def _table_id(flow: Flow, link: str) -> str:
    return state.digest(flow.entity, link, flow.as_first_named().key_paths)[:12]


def adopt_rows(store: State, link: str, keyed_like: Flow) -> None:
    """All rows of the link's table are the hub's under the key of this flow.  The file need not have the table."""
    store.rows.put(SURVEYS + _table_id(keyed_like, link), Survey(is_done=True))


class Claims:
    """Holds the claims on the rows of one flow's table."""

    def __init__(self, store: State, flow: Flow) -> None:
        self._rows, self._id = store.rows, table_id(flow)
        self._prefix = f"{CLAIMS}{self._id}/"

    @property
    def any(self) -> bool:
        return self._rows.get(CLAIMED + self._id) is not None

    def of(self, keys: Sequence[str]) -> dict[str, Claim]:
        """By key, for those that have one."""
        rows = self._rows.packed(self._prefix, keys)
        return {key: _decode_claim(row) for key, row in zip(keys, rows, strict=True) if row is not None}

    def items(self) -> Iterator[tuple[str, Claim]]:
        for item in self._rows.bucket.items(self._prefix):
            yield item.key.removeprefix(self._prefix), _decode_claim(item.value)

    def put(self, claims: Mapping[str, Claim]) -> None:
        for keys in chunks(claims):
            with self._rows.bucket.batch():
                self._rows.put(CLAIMED + self._id, True)
                for key in keys:
                    self._rows.put(self._prefix + key, claims[key])

    def drop(self, keys: Iterable[str]) -> None:
        """The rows are the hub's from now on."""
        self._rows.delete_all(self._prefix + key for key in keys)

    def spare(self, keys: Iterable[str], *, is_own: bool = False) -> None:
        """Leave the rows as they are.  Those that are the hub's own are only not deleted, and still get changes."""
        self.put(dict.fromkeys(keys, Claim("spared", is_own)))

    def note_foreign(self, keys: Sequence[str]) -> None:
        """The table has rows under these keys that the hub has not written."""
        known = self.of(keys)
        self.put({key: FOREIGN for key in keys if key not in known})

    @property
    def withheld_at(self) -> float:
        """When a write was last withheld, or 0 if none waits."""
        return float(self._rows.get(WITHHELD + self._id, 0))

    @property
    def withholds_deletions(self) -> bool:
        """Whether a deletion waits for its review, or has yet to be written after it."""
        claims = (claim for _, claim in self.items()) if self.withheld_at else ()
        return any(claim.is_deletion and claim.status in ("held", "allowed") for claim in claims)

    def withheld_repairs(self) -> Iterator[str]:
        """Yield the keys of the hub's own rows that a repair would delete, once it has been reviewed."""
        for key, claim in self.items() if self.withheld_at else ():
            if claim.is_own and claim.cause == "repair" and claim.status in ("held", "allowed"):
                yield key

    def note_withheld(self, when: float) -> None:
        if when:
            self._rows.put(WITHHELD + self._id, when)
        else:
            self._rows.delete(WITHHELD + self._id)

    def survey(self) -> Survey | None:
        (row,) = self._rows.packed(SURVEYS, [self._id])
        return None if row is None else _decode_survey(row)

    def store_survey(self, survey: Survey) -> None:
        self._rows.put(SURVEYS + self._id, survey)

    def survey_again(self) -> None:
        """Another table is in its place, of whose rows the hub has written none.  Call it before the next write."""
        self.store_survey(replace(self.survey() or Survey(), is_done=False, cause="first copy"))
