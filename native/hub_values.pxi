# The check of a mapped record, for `mapping.fields.Fields.convert`.

cdef enum:
    SMALL_VALUE_BYTES = 64  # more than any number, date or time takes


def is_plain_record(values, Py_ssize_t bytes_max):
    """Whether a dict certainly needs no conversion and is below a size when it is packed. False means unknown."""
    cdef Py_ssize_t size = HEAD_MAX
    cdef int overflow
    if type(values) is not dict:
        return False
    for name, value in (<dict>values).items():
        if type(name) is not str or not PyUnicode_IS_ASCII(name):
            return False
        size += 2 * HEAD_MAX + len(<str>name)
        if type(value) is str and PyUnicode_IS_ASCII(value):
            size += len(<str>value)
        elif value is None or type(value) is bool or type(value) is Datetime:
            size += SMALL_VALUE_BYTES
        elif type(value) is int:
            PyLong_AsLongLongAndOverflow(value, &overflow)
            if overflow:
                return False
        elif type(value) is Decimal and value.is_finite():
            size += len(str(value))
        elif type(value) is not float or value != value:
            return False
    return size <= bytes_max
