# Makes instances of the connector interface's dataclasses, whose `__init__` takes longer than the rest of a stage.

cdef extern from "structmember.h":
    int T_OBJECT_EX
    ctypedef struct PyMemberDef:
        int type
        Py_ssize_t offset

cdef extern from "Python.h":
    ctypedef struct PyMemberDescrObject:
        PyMemberDef* d_member
    object PyType_GenericAlloc(PyTypeObject* kind, Py_ssize_t items)

cdef enum EventField:
    # Positions in `connector.Event`, which the released interface fixes.
    RESOURCE, DATA, DELETED, ID, TIME, VERSION, CURRENT, OWN, REF, ALIASES, PREVIOUS, CORRELATION, TYPE, ERASE, ERROR
    TRANSACTION = 17
    OLD_VALUES = 20

cdef enum:
    SLOTS_MAX = 32
    EVENTS_BETWEEN_PAUSES = 256  # they take less than the switch interval of a node


cdef inline void let_others_run(Py_ssize_t number) noexcept:
    """Call it for each event of a page, or a writer would wait for the whole page after each answer of its database."""
    if number % EVENTS_BETWEEN_PAUSES == EVENTS_BETWEEN_PAUSES - 1:
        with nogil:
            pass


@cython.final
cdef class Maker:
    """For a dataclass with slots and no `__post_init__`, or for its subclass in crdtsync.hub.kit.packed."""

    cdef object kind
    cdef tuple defaults
    cdef Py_ssize_t count
    cdef Py_ssize_t offsets[SLOTS_MAX]

    def __cinit__(self, kind):
        fields = _dataclasses.fields(kind)
        if len(fields) > SLOTS_MAX or hasattr(kind, "__post_init__"):
            raise TypeError(f"{kind.__name__} has too many fields, or a __post_init__")
        self.kind, self.count = kind, len(fields)
        self.defaults = tuple([field.default for field in fields])
        for index, field in enumerate(fields):
            slot = getattr(dataclass_of(kind), field.name)
            is_member = type(slot) is _types.MemberDescriptorType
            if not is_member or (<PyMemberDescrObject*>slot).d_member.type != T_OBJECT_EX:
                raise TypeError(f"{kind.__name__}.{field.name} is not a slot")
            self.offsets[index] = (<PyMemberDescrObject*>slot).d_member.offset

    cdef object make(self, tuple first):
        """Like `kind(*first)`. The fields that `first` leaves out must have plain defaults."""
        cdef Py_ssize_t index, given = len(first)
        cdef PyObject* value
        made = PyType_GenericAlloc(<PyTypeObject*>self.kind, 0)
        for index in range(self.count):
            value = PyTuple_GET_ITEM(first, index) if index < given else PyTuple_GET_ITEM(self.defaults, index)
            if value == <PyObject*>MISSING:
                raise TypeError(f"Field {index} of {self.kind.__name__} needs a value")
            Py_XINCREF(value)
            (<PyObject**>(<char*><PyObject*>made + self.offsets[index]))[0] = value
        return made

    cdef inline object get(self, instance, Py_ssize_t index):
        """A field of an instance of exactly this class."""
        cdef PyObject* value = (<PyObject**>(<char*><PyObject*>instance + self.offsets[index]))[0]
        if value == NULL:
            raise AttributeError(f"Field {index} of {self.kind.__name__} was deleted")
        return <object>value

    cdef inline void set(self, instance, Py_ssize_t index, value) noexcept:
        """The counterpart of `get`."""
        cdef PyObject** slot = <PyObject**>(<char*><PyObject*>instance + self.offsets[index])
        cdef PyObject* old = slot[0]
        Py_INCREF(value)
        slot[0] = <PyObject*>value
        Py_XDECREF(old)


cdef object MISSING = _dataclasses.MISSING
cdef dict MAKERS = {}
cdef Maker last_maker = None  # that `slot_of` has looked up


cdef object slot_of(instance, Py_ssize_t index):
    """What a field holds, even if it is packed. None for a class that no compiled routine has made."""
    global last_maker
    if last_maker is None or last_maker.kind is not type(instance):
        last_maker = MAKERS.get(type(instance))
    return None if last_maker is None else last_maker.get(instance, index)


cdef object dataclass_of(kind):
    return kind if "__dataclass_fields__" in vars(kind) else kind.__base__


cdef Maker maker_of(kind):
    maker = MAKERS.get(kind)
    if maker is None:
        maker = MAKERS[kind] = Maker(kind)
    return <Maker>maker


def has_value_of(records, kinds):
    """Whether a field of any record has exactly one of these types. A record in the store's encoding has none."""
    cdef tuple wanted = tuple(kinds)
    for record in records:
        if type(record) is bytes:
            continue
        for value in (<dict?>record).values():
            for kind in wanted:
                if type(value) is kind:
                    return True
    return False
