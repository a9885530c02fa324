"""Where the hub keeps its state in the store.  docs/design/hub.md describes the format.

What must change together with a record is in the records' bucket, under `~hub/`, because a batch and causal order are
both bound to one bucket.  Queues and logs are in a bucket of their own, so that readers of the feed need not skip them.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Container, Iterable, Iterator
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar, cast

import xxhash
from msgspec import Struct

from crdtsync.config import SITE_BUCKETS, site_buckets
from crdtsync.errors import BucketLoading, BucketNotHeld, ConfigError
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.store.hidden_keys import with_hidden
from crdtsync.hub.store.long_names import LongNames
from crdtsync.support.clock import SYSTEM_CLOCK, Clock

if TYPE_CHECKING:
    from crdtsync import Bucket, Client, Node

T = TypeVar("T")
FORMAT = 2  # of a new state.  An earlier one is converted; see `runtime/upgrade.py`
FORMAT_MAX = 4  # the highest that this version reads; see `records/shared_links.py` and `records/settled.py`
KEY_BYTES_MAX = 128 << 10  # of a record's key.  Several copies of it have to fit into one batch
SHORT_KEY_BYTES = 180  # a key of up to this size fits behind every prefix below; see `long_names.py` for the others
ROW_BYTES_MAX = 900_000  # below the store's default limit for one value
COMPRESSED = b"\xc1"  # begins a row that `State.put_large` has compressed.  MessagePack never uses this byte
VALUE_HEADER_BYTES = 16  # that the store adds to a value, at most

PARTITION_BUCKETS = "~partition-"  # as in membership/placement.py: a node holds these only if it names them

# In the records' bucket.
ROOT = "~hub/"
FORMAT_KEY = ROOT + "format"
CONFIG = ROOT + "config"  # entities, systems and flows without their settings, for operators' tools
CHECKED = ROOT + "checked"  # the entities whose records a write can make invalid; see `node/validators.py`
KEY_CHECK = ROOT + "key"  # a known text, sealed with the key for personal data
ENTITIES = ROOT + "e/"  # + entity/: the merged states and the links of its records
LINKS = ROOT + "links/"  # + entity: a `LinkInfo` for each link that it has ever had, by the prefix of its rows
READINGS = ROOT + "readings/"  # + digest of link: the expression and type of each field, as its links have them
POLICIES = ROOT + "policies/"  # + entity: digests of the rules by which its records were merged
HEARTBEATS = ROOT + "nodes/"  # + node
POSITIONS = ROOT + "positions/"  # + system/stream or system/poll
DISPATCHED = ROOT + "dispatched/"  # + system: the serials of the last parcels that the partitions have stored
UNREAD = ROOT + "unread/"  # + flow: it has partitions, and the stream has gone on while it was not in the file
NOTES = ROOT + "notes/"  # + system/digest of a name: what a connector remembers
IDENTITIES = ROOT + "identities/"  # + system: who answers there; see `rules/identity/known.py`
DELIVERIES = ROOT + "deliveries/"  # + system/: the numbers of its two-way deliveries; see `logs/delivery_numbers.py`
BACKFILLS = ROOT + "backfills/"  # + flow
BACKFILL_REQUESTS = ROOT + "backfill-requests/"  # + flow: when a person last asked to have it read again
PROGRESS = ROOT + "progress/"  # + system: how far its first copy is, until that has ended
PAUSED = ROOT + "paused/"  # + flow
OPEN_CONFLICTS = ROOT + "open/"  # + id
CLOSED_CONFLICTS = ROOT + "conflicts/"  # + id
LAST_CLOSED = ROOT + "last-closed"  # the id of the last conflict that has held a field back, and is closed
DEAD_LETTERS = ROOT + "dead/"  # + id
DOCUMENTS = ROOT + "documents/"  # + digest of flow and document: the movements that an order has posted
WENT_BACK = ROOT + "went-back/"  # + flow that reads: when it last lost writes whose ids new rows may take
REREADS = ROOT + "rereads/"  # + system/digest: [flow, reference, request id] of a document to fetch again
CONTESTED = ROOT + "contested/"  # + the same: [flow, reference, its time], to fetch once a failed node is back
ALIASES = ROOT + "aliases/"  # + digest of flow and alias: {key: reference}
OVERLAPS = ROOT + "overlaps/"  # + digest of link and key: about a key that several rows of the system have
PLACES = ROOT + "places/"  # + `Route.places`/key: a `Place`, while a system has a record under another key
KEYS_CHANGED = ROOT + "keys-changed/"  # + `Route.places`: the version in which a row last left its key
SPELLINGS = ROOT + "spellings/"  # + `Route.places`/: a system's own spellings of keys, and the creations under way
DEPARTURES = ROOT + "departures/"  # + digest of entity and key: where the records went that had the key
LOG_PLACES = ROOT + "log-places/"  # + flow: by segment of the change log, how many changes it has delivered
FORCED = ROOT + "forced/"  # + flow: how often an operator has had records delivered again
UNNOTED = ROOT + "unnoted/"  # + flow: it has delivered records without a row under SENT
SENT = ROOT + "sent/"  # + digest of flow/key: a digest of what a one-way flow delivered last
CHANGES = ROOT + "changes/"  # + entity/segment/number: a page of the change log
SEGMENTS = ROOT + "segments/"  # + entity/segment: where a segment of the change log ends
CURSORS = ROOT + "cursors/"  # + flow: how far a one-way flow has delivered the change log
GAPS = ROOT + "gaps/"  # + flow: why it has to be verified at once
BRAKES = ROOT + "brakes/"  # + flow: its deletions of the last minute by the second, if it has `explicit_deletes_max`
VERIFY_REQUESTS = ROOT + "verify/"  # + flow: the id of an operator's last request to verify it
CONVERTED = ROOT + "converted/"  # + entity: how far its records of format 1 have been converted
TABLES = ROOT + "tables/"  # + digest of flow and resource: what the hub knows of a table that it follows
SCHEMAS = ROOT + "schemas/"  # + digest of system and model/digest of table: the objects that the hub has copied
IDS = ROOT + "ids/"  # + entity: the `Origins` of its keys, if it has local ids
RANGES = ROOT + "ranges/"  # + digest of a sequence's label/system: a `Claim`; see `rules/ids/ranges`
PEOPLE = ROOT + "people/"  # + entity/: which record a shop's customer is; see `commerce/customers/people.py`
LISTS = ROOT + "lists/"  # + digest of link and document: the elements that it had last
LINES = ROOT + "lines/"  # + digest of entity, field and shipment/key: a line that the shipment has or had
PASSED = ROOT + "passed/"  # + digest of flow and key: the record has stopped matching the `where` of its action
ACTIONS = ROOT + "actions/"  # + flow: when it began to ship, cancel or write notes
GENERATED = ROOT + "generated/"  # + digest of entity and link: whether the table generates its key
PARTITIONS = ROOT + "partitions/"  # + entity: the number of partitions among which its records are divided
DERIVED = ROOT + "derived/"  # + entity: a digest of the query from which its records were last computed
ERASED = ROOT + "erased/"  # + entity: when the last of its records was erased for the first time
RECOMPUTED = ROOT + "recomputed/"  # + entity: the erasures that its records reflect; see `stages/outbound/old_files.py`
PURGED = ROOT + "purged/"  # + flow: that row, as it was when the target's old files were last deleted
LARGE = ROOT + "large/"  # + entity: it has had a large value

# In both buckets: the large values of records in the first, and large events in the second.
HEADS = ROOT + "heads/"  # + id: a value's size, and who wrote it when
PIECES = ROOT + "pieces/"  # + id/number

# In the log bucket.
QUEUES = "queues/"  # + name/id
EVENTS = "events/"  # + descending time-id-count
EVENT_IDS = "ids/"  # + day/digest of system and id
VERIFIED = "verified/"  # + flow: the report of its last verification
METRICS = "minutes/"  # + descending minute/run
WIDE_METRICS = "metrics/"  # the same with wide histograms, as releases up to 0.4.0 have stored them
TRACED = "traced/"  # + digest of flow and key: the version up to which the record's sampled edits are delivered


class LinkInfo(Struct, array_like=True):
    """What is known of a link even after its flow was removed."""

    system: str
    name: str  # `Flow.link`
    merged: bool  # false for a dry run, whose edits take no part in merging


def partition_bucket(bucket: str, number: int) -> str:
    """Has the records of one partition of the hub in `bucket`."""
    return f"{PARTITION_BUCKETS}{bucket}-{number}"


def log_bucket(bucket: str) -> str:
    """Has the queues and logs of the hub in `bucket`."""
    if bucket.startswith(PARTITION_BUCKETS):
        return f"{bucket}-log"
    if bucket.startswith(SITE_BUCKETS):
        return site_buckets(bucket.removeprefix(SITE_BUCKETS))[1]
    return "~hub" if bucket == "default" else f"~hub-{digest(bucket)[:8]}"


def entity_prefix(entity: str) -> str:
    """Return the prefix of an entity's merged states and links."""
    return f"{ENTITIES}{entity}/"


def merged_prefix(entity: str) -> str:
    return f"{ENTITIES}{entity}/m/"


@cache
def link_prefix(entity: str, link: str) -> str:
    return f"{ENTITIES}{entity}/l/{digest(link)[:8]}/"


def accounts_prefix(entity: str, link_prefix: str) -> str:
    """Return the prefix of a link's stock accounts.

    It is below the entity's prefix, so that a two-way flow learns of their changes.
    """
    base = entity_prefix(entity)
    return f"{base}a/{link_prefix.removeprefix(base + 'l/')}"


def digest(*parts: Any) -> str:
    """32 hex digits that stand for some values."""
    return xxhash.xxh3_128_hexdigest(codec.pack(parts))


def short_digest(text: str) -> str:
    """16 hex digits."""
    return xxhash.xxh3_64_hexdigest(text.encode())


def unpack_row(packed: bytes) -> Any:
    return codec.unpack(zlib.decompress(packed[1:]) if packed[:1] == COMPRESSED else packed)


class Rows:
    """Packed values in the registers of one bucket, on a node or through a client."""

    def __init__(self, bucket: Bucket, clock: Clock = SYSTEM_CLOCK) -> None:
        self.bucket, self.clock = bucket, clock
        self._decoded: dict[str, dict[bytes, Any]] = {}  # by prefix, the last values of `remembered` by their bytes
        self._listed: dict[str, tuple[object, dict[str, Any]]] = {}  # by prefix, the bucket's clock and its last result

    def get(self, key: str, default: Any = None) -> Any:
        packed = self.bucket.lwwregister(key).value
        return default if packed is None else unpack_row(packed)

    def load(self, key: str, decode: Callable[[bytes], T]) -> T | None:
        """`decode` is from `codec.decoder`."""
        packed = self.bucket.lwwregister(key).value
        return None if packed is None else decode(packed)

    def packed(self, prefix: str, keys: Iterable[str]) -> list[bytes | None]:
        """Many rows, still packed.  Threads that read them one by one would take turns at the store's lock for each."""
        names = [prefix + key for key in keys]
        if len(names) < 2:  # a handle is faster
            rows = [self.bucket.lwwregister(name).value for name in names]
        else:
            rows = self.bucket.read_list(names, type="lwwregister")
        return with_hidden(self.bucket, prefix, names, rows) if prefix.endswith("/m/") and None in rows else rows

    def put(self, key: str, value: Any) -> None:
        self.bucket.lwwregister(key).set(codec.pack(value))

    def put_packed(self, rows: dict[str, bytes]) -> None:
        if len(rows) > 2:  # as in `packed`
            self.bucket.set_many(list(rows), list(rows.values()))
            return
        for key, packed in rows.items():
            self.bucket.lwwregister(key).set(packed)

    def delete(self, key: str) -> None:
        self.bucket.lwwregister(key).clear()

    def delete_all(self, keys: Iterable[str]) -> None:
        """In batches of bounded size."""
        for some in chunks(keys, 500):
            with self.bucket.batch():
                for key in some:
                    self.delete(key)

    def delete_groups(self, prefix: str, kept: Container[str]) -> None:
        """Delete the rows under each `prefix + NAME/` that is not `kept`, without listing the others."""
        after = prefix
        while (key := next(self.bucket.keys(prefix, after), None)) is not None:
            group = key[: key.index("/", len(prefix)) + 1]
            if group not in kept:
                self.delete_all(self.bucket.keys(group))
            after = group + "~"  # which sorts after all of its rows

    def items(self, prefix: str) -> Iterator[tuple[str, Any]]:
        """(key without the prefix, value) in key order."""
        for item in self.bucket.items(prefix):
            yield item.key[len(prefix) :], unpack_row(item.value)

    def remembered(self, prefix: str) -> dict[str, Any]:
        """Like `items`, but cheap as far as nothing has changed since the last call.  Do not alter the values."""
        clock = self.bucket.clock()
        if (listed := self._listed.get(prefix)) is None or listed[0] != clock:
            rows, before = list(self.bucket.items(prefix)), self._decoded.get(prefix, {})
            values = {row.value: before[row.value] if row.value in before else unpack_row(row.value) for row in rows}
            self._decoded[prefix] = values
            listed = self._listed[prefix] = clock, {row.key[len(prefix) :]: values[row.value] for row in rows}
        return dict(listed[1])


class State:
    """The hub's two buckets on a `Node` or a `Client`."""

    def __init__(self, node: Node | Client, bucket: str = "default") -> None:
        self.node = cast("Node", node)  # a Client has the same calls, as far as operators' tools use them
        self.clock: Clock = getattr(node, "time_source", SYSTEM_CLOCK)
        self.name = bucket
        self.log_name = log_bucket(bucket)
        self.names = LongNames(self.node.bucket(bucket))
        self.bucket = cast("Bucket", self.names)
        self.rows = Rows(self.bucket, self.clock)
        self.logs = Rows(self.node.bucket(self.log_name), self.clock)
        self.shared_objects: dict[str, dict[str, Any]] = {}  # by system, in memory only; see `Notes.shared`
        self.hub_node = ""  # the node's name, if this is the state of a running main hub; see `config/reach.py`

    @property
    def writer(self) -> str:
        """The node's name; empty for a client."""
        return str(getattr(self.node, "name", ""))

    @property
    def is_sites_copy(self) -> bool:
        """Whether it has only what the office's relay has given to one site; see `relay/`."""
        return self.name.startswith(SITE_BUCKETS)

    def check_held(self) -> None:
        """Raise ConfigError if the node does not hold both buckets, or BucketLoading if it is still copying one."""
        try:
            self.rows.get(FORMAT_KEY)
            self.logs.get(FORMAT_KEY)
        except BucketLoading:
            raise
        except BucketNotHeld as error:
            text = f"The hub needs the buckets {self.name!r} and {self.log_name!r}. {error.message}"
            raise ConfigError(text, hint="Add both to the node's buckets, or run the hub on another node.") from None

    def check_format(self) -> bool:
        """Whether a hub has run here.  Raises ConfigError if it was a later version."""
        found = self.rows.get(FORMAT_KEY)
        if found is not None and found > FORMAT_MAX:
            raise ConfigError(f"The hub's state has format {found}; this version reads {FORMAT_MAX}. Upgrade crdtsync.")
        return found is not None

    def put_large(self, key: str, value: Any) -> None:
        """Store a row that grows with the number of flows, unless it is there already.  It needs a node."""
        if self.rows.packed("", [key]) != [packed := self.pack_large(value)]:
            self.rows.put_packed({key: packed})

    def pack_large(self, value: Any) -> bytes:
        """Compress a row only if the store could not take it otherwise, since releases cannot read that form."""
        packed = codec.pack(value)
        fits = len(packed) + VALUE_HEADER_BYTES <= self.node.config.cluster.value_bytes_max
        return packed if fits else COMPRESSED + zlib.compress(packed)

    def is_paused(self, flow: str) -> bool:
        return self.rows.get(PAUSED + flow) is not None

    def maps(self, names: list[str]) -> list[dict[str, Any]]:
        """The values of many records; an empty dict for one that does not exist."""
        if len(names) < 2:  # as in `Rows.packed`
            return [self.bucket.map(name).value for name in names]
        return self.bucket.read_list(names, type="map")

    def has_had(self, entity: str) -> bool:
        """Whether a hub has run with an entity.  Its records stay when it leaves the file, or ends with its table."""
        return self.rows.get(LINKS + entity) is not None

    def links(self, entity: str) -> dict[str, LinkInfo]:
        """All links that an entity has ever had, by the prefix of their rows."""
        return {prefix: LinkInfo(*row) for prefix, row in self.rows.get(LINKS + entity, {}).items()}
