# Running the operations of a transaction: the draft runs what it can, and each other one is run by its verb.


cdef class VerbRunner:
    """The loop of crdtsync.node.operations.OperationRunner, which has the methods for the verbs that need the node."""
    cdef public bint _is_conditional  # whether the running batch depends on what its caller has read
    cdef ExpiryRules rules
    cdef object check_field, expanded, at_node, post
    cdef frozenset conditional
    cdef bytes bounded_code
    cdef Py_ssize_t bytes_max

    def __init__(
        self, ExpiryRules rules not None, check_field, expanded, Py_ssize_t bytes_max, *, at_node, post,
        frozenset conditional not None, bytes bounded_code not None,
    ):
        """`bytes_max` limits a batch. The keyword arguments tell the verbs apart that the subclass has to see."""
        self.rules, self.check_field, self.expanded, self.bytes_max = rules, check_field, expanded, bytes_max
        self.at_node, self.post = at_node, post
        self.conditional, self.bounded_code = conditional, bounded_code

    cpdef _run_each(self, TxnState txn, list operations, Py_ssize_t number):
        """Run operations from index `number` on, and return the result of the last.

        Those that can write many rows are stopped at the batch size limit. For the others, the store's own size check
        comes early enough.
        """
        cdef PlaceState place
        cdef BoundedTxn bounded = None
        if txn is None:
            raise TypeError("a transaction is required")
        while (number := txn.run_fast(operations, number)) < len(operations):
            verb, place, argument = operations[number]
            if place is None:
                raise TypeError("a place is required")
            if verb is RECORD_VERB:
                result = self._run_each(txn, self.expanded([operations[number]]), 0)
            elif verb is self.post and not txn.is_timed(place.name):
                number, result = (<object>self)._post_movements(txn, operations, number), None
            else:
                if verb.bulk and bounded is None:
                    bounded = BoundedTxn(txn, self.bytes_max)
                result = self._run(bounded if verb.bulk else txn, verb, place, argument)
                self._is_conditional = self._is_conditional or verb.name in self.conditional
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
        cdef bint is_timed = txn.is_timed(place.name)
        if is_timed:
            self.rules.settle(txn, place, verb)
        if place.levels and verb.writes:
            self.check_field(txn, place)
        if place.code == self.bounded_code:
            return (<object>self)._run_with_escrow(txn, verb, place, argument, is_timed)
        return self.rules.run(verb, txn, place, argument) if is_timed else verb.run(txn, place, argument)
