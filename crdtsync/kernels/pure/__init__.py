"""The kernels in pure Python: the reference implementation, the oracle of the tests, and the fallback.

Rows are immutable bytes, and most kernels are pure functions of bytes. Each module has a Cython counterpart of the same
name in native/, which must return the same bytes and raise the same errors. Fast paths exist only there: their Python
versions always defer to the slow path.

Rows and merging:
    varint      unsigned LEB128, minimal length only
    vectors     join and comparison of version vectors
    row_codec   the row format (causal context and body): decoding, validation, encoding
    rows        accessors for one encoded row
    operations  local operations: the new row after one event
    joins       the CRDT join of two versions of a row
    digest      the order-independent digest of live rows
    values      canonical encoding of scalar values

Replication:
    keys        the row key grammar, and the keys column of a chunk
    columns     packing rows into the columns of a chunk, and unpacking them
    chunks      validating, remapping and merging an incoming chunk
    frames      the frame of a small push, without protobuf objects

Storage:
    wal_tail    appending records to the write-ahead log
    sync_queue  the threads that wait for the disk
    memtable    batched memtable lookups and inserts
    objects     the object cache
    table       encoding and reading entries of the row table
    entries     sorted key-value pairs for a checkpoint
    blocks      adjacent entries packed into one LMDB value
    expiry      indexing deadlines, and removing expired keys
    tombstones  the loops of garbage collection
    sorting     sorting without the GIL

Packing:
    packed_records  the fields of a new record as one row, in the write-ahead log and the memtable
    packed_entries  the fields of a map as one entry of a block
    record_chunks   packed records in the chunks of a snapshot

Fast paths and API:
    state       attributes that compiled code accesses as C fields
    handles     places and handles by key name
    fast_read   single reads
    fast_write  single writes, and the store's lock
    drafts      several operations in one transaction
    records     dicts written to maps
    batches     opening a batch, adding an operation, and applying a small batch
    bulk        columnar reads and writes
    feed        the change feed's inner loops
    requests    parsing write requests without protobuf objects
    tokens      the text form of tokens
"""
