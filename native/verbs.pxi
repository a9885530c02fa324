# Running the operations of a transaction: the draft runs what it can, and each other one is run by its verb.

from functools import partial as _partial

cdef enum:
    LARGE_BATCH = 16  # operations


@cython.final
cdef class RowWrite:
    """The `run` of a verb that always writes one row. `row_of` and `written` say which, as for the writer and drafts."""
    cdef int fast_path
    cdef object overflow

    def __init__(self, int fast_path, overflow=None):
        """A counter needs `overflow(place)`, which returns the error for a full cell."""
        self.fast_path, self.overflow = fast_path, overflow

    def __call__(self, txn, PlaceState place not None, argument):
        cdef bytes rowkey, before, image
        cdef uint64_t stamp = 0
        if self.fast_path == BY_VALUE:  # before the dot is taken, since timestamps may be exhausted
            stamp = txn.stamp(stamp_in(txn.get(place.prefix)))
        actor, seq = txn.next_event()
        rowkey = row_of(self.fast_path, place, argument, actor)
        before = txn.get(rowkey)
        try:
            image = written(self.fast_path, None, stamp, before, actor, seq, argument)
        except OverflowError:
            if self.overflow is None:
                raise
            raise self.overflow(place) from None
        txn.put(rowkey, image)


cdef class VerbRunner:
    """The everyday part of crdtsync.node.operations.OperationRunner, which has the methods for the rare steps."""
    cdef public object _local
    cdef public str name
    cdef bint is_conditional  # whether the running batch depends on what its caller has read
    cdef Commits commits
    cdef ExpiryRules rules
    cdef object check_field, expanded, at_node, post, refusal
    cdef frozenset conditional
    cdef bytes bounded_code
    cdef Py_ssize_t bytes_max, page_from

    def __init__(
        self, local, str name not None, ExpiryRules rules not None, check_field, expanded, *, at_node, post,
        frozenset conditional not None, bytes bounded_code not None, refusal, Py_ssize_t page_from,
    ):
        """The keyword arguments tell the verbs apart that the subclass has to see, and the errors that are counted."""
        self._local, self.name, self.commits, self.bytes_max = local, name, local.store.writes, local.batch_bytes_max
        self.rules, self.check_field, self.expanded = rules, check_field, expanded
        self.at_node, self.post, self.refusal = at_node, post, refusal
        self.conditional, self.bounded_code, self.page_from = conditional, bounded_code, page_from

    cpdef check_state(self):
        """Raise if the node's membership state or its placement forbids writes. Needs the store lock."""
        engine, holdings = self._local.engine, self._local.holdings
        if engine is not None and (state := engine.ctx.state) != "member":
            self._local.check_state(state)
        if holdings.checked:
            holdings.check_write(self.name)

    def apply(self, list operations not None, request_id=None, bint wait=True, before_commit=None):
        """Apply operations atomically in the bucket, and return the WriteOutcome. See LocalReplica.apply_batch."""
        local = self._local
        if len(operations) >= LARGE_BATCH:
            local.before_large_batch(self.name, operations)
        if local.write_refusal is not None:
            local.check_writable()
        run = _partial(self.run_all, operations, before_commit)
        if request_id is None:
            answer = self.commits.transact(self.name, run, wait)
        else:
            answer = local.apply_once(self.name, operations, request_id, run, wait)
        if local.written is not None and not answer.repeated:
            local.written()
        return answer

    def run_all(self, list operations not None, before_commit, TxnState txn not None):
        """Run all operations of `txn`, whose result becomes that of the last. Return its WriteOutcome."""
        validators = self._local.validators
        try:
            self.check_state()
            self.is_conditional = False
            first = (<object>txn).run_page(operations) if self.may_be_page(operations) else 0
            txn.result = self.run_each(txn, operations, first)
        except self.refusal as error:
            raise self._local.refused(error) from None
        if validators.is_active and txn.keys:
            (<object>self).validate(txn, operations)
        if self.is_conditional:
            (<object>self)._overtake(txn, operations)
        if before_commit is not None:
            before_commit(txn)
        return self.commits.outcome(txn, txn.first)

    cdef bint may_be_page(self, list operations) except -1:
        if len(operations) < self.page_from or operations[0][0].fast_path not in (BY_VALUE, BY_FIELDS):
            return False
        return not self._local.validators.would_note(self.name, operations)  # no note can follow a page

    cdef object run_each(self, TxnState txn, list operations, Py_ssize_t number):
        """Run operations from index `number` on, and return the result of the last.

        Those that can write many rows are stopped at the batch size limit. For the others, the store's own size check
        comes early enough.
        """
        cdef PlaceState place
        cdef BoundedTxn bounded = None
        while (number := txn.run_fast(operations, number)) < len(operations):
            verb, place, argument = operations[number]
            if place is None:
                raise TypeError("a place is required")
            if verb is RECORD_VERB:
                result = self.run_each(txn, self.expanded([operations[number]]), 0)
            elif verb is self.post and not txn.is_timed(place.name):
                number, result = (<object>self)._post_movements(txn, operations, number), None
            else:
                if verb.bulk and bounded is None:
                    bounded = BoundedTxn(txn, self.bytes_max)
                result = self._run(bounded if verb.bulk else txn, verb, place, argument)
                self.is_conditional = self.is_conditional or verb.name in self.conditional
            number += 1
            if number == len(operations):
                return result
        return None

    cpdef _run(self, txn, verb, PlaceState place, argument):
        """Run one operation, with expiry and the guard of field types."""
        if place is None:
            raise TypeError("a place is required")
        if verb.run is self.at_node:
            return (<object>self)._check(verb, place.name, argument)
        cdef bint is_timed = unwrapped(txn).is_timed(place.name)
        if is_timed:
            self.rules.settle(txn, place, verb)
        if place.levels and verb.writes:
            self.check_field(txn, place)
        if place.code == self.bounded_code:
            return (<object>self)._run_with_escrow(txn, verb, place, argument, is_timed)
        return self.rules.run(verb, txn, place, argument) if is_timed else verb.run(txn, place, argument)
