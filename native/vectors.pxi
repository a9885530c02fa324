# Version vectors as {actor: seq} dicts. An absent actor counts as 0. Arguments are never modified.
#
# Equal entries are usually the same int object, so most comparisons are identity checks.


def vector_join(dict x not None, dict y not None):
    """Return the pointwise maximum as a new dict: the actors of `x` in order, then those that `y` adds."""
    cdef dict joined = x.copy()
    cdef PyObject *actor
    cdef PyObject *seq
    cdef Py_ssize_t at = 0
    if x is not y:
        while PyDict_Next(y, &at, &actor, &seq):
            if beyond(x, <object>actor, <object>seq):
                joined[<object>actor] = <object>seq
    return joined


def vector_covers(dict x not None, dict y not None):
    """Return whether `x` includes every event of `y`."""
    cdef PyObject *actor
    cdef PyObject *seq
    cdef Py_ssize_t at = 0
    if x is not y:
        while PyDict_Next(y, &at, &actor, &seq):
            if beyond(x, <object>actor, <object>seq):
                return False
    return True


def vector_missing(dict x not None, dict y not None):
    """Return the entries of `y` that are ahead of `x`, in order."""
    cdef dict found = {}
    cdef PyObject *actor
    cdef PyObject *seq
    cdef Py_ssize_t at = 0
    if x is not y:
        while PyDict_Next(y, &at, &actor, &seq):
            if beyond(x, <object>actor, <object>seq):
                found[<object>actor] = <object>seq
    return found


cdef inline bint beyond(dict clock, object actor, object seq) except -1:
    """Return whether (actor, seq) is ahead of a version vector."""
    cdef PyObject *held = PyDict_GetItemWithError(clock, actor)
    if held == <PyObject *>seq:
        return False
    return seq > 0 if held == NULL else seq > <object>held
