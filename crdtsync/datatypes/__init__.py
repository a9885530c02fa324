"""The CRDTs: how each operation changes rows, and how rows are read as a value.

Each type is one module that defines its operations (`Verb`) and a `TypeInfo`, and is listed in `registry`. A type never
merges anything itself: it is built from the row kinds whose joins `crdtsync.kernels` implements. Operations run against
`crdtsync.rows.txn.Txn` and do no I/O of their own.

- Basic types: `gcounter`, `pncounter`, `gset`, `orset`, `flag`, `lwwregister`, `mvregister`, `map` (with `record`).
- Extension types: `ranked`, `ledger`, `bounded` (with `escrow`), `decimalcounter`, `sortedset`.
- System rows, hidden from users: `expiry` (with `notices`), `cursor`, `reservations`, `rights`, `uploads`.
- Notes for a hub: `races`.
- Shared rules: `removal`, `field_guard`, `features`.
- Operations on a key of any type: `entries` has a condition for batches, and the increment of a register.
"""
