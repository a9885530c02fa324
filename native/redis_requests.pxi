# Parses complete requests. Reference: `Parser._parse` of crdtsync/redis/parser.py.

cdef enum:
    ARGUMENTS_MAX = 1000  # with the next, it keeps a request far below the listener's limits
    REQUEST_BYTES_MAX = 1 << 20


def requests_parse(bytes data not None, requests, Py_ssize_t argument_max):
    """Append the leading requests that are complete, well-formed arrays of a usual size. Return the other bytes."""
    cdef const unsigned char* at = text_of(data)
    cdef const unsigned char* end = at + PyBytes_GET_SIZE(data)
    cdef list request
    while at < end and (request := request_at(&at, min(end, at + REQUEST_BYTES_MAX), argument_max)) is not None:
        requests.append(request)
    return data[at - text_of(data) :]


cdef list request_at(const unsigned char** start, const unsigned char* end, Py_ssize_t argument_max):
    """Return a request and move `start` past it, or return None."""
    cdef const unsigned char* at = start[0]
    cdef int64_t length, count = header_at(&at, end, c"*")
    cdef Py_ssize_t number
    if not 0 < count <= ARGUMENTS_MAX:
        return None
    cdef list request = [None] * count
    for number in range(count):
        length = header_at(&at, end, c"$")
        if not 0 <= length <= min(argument_max, end - at - 2) or not is_line_end(at + length):
            return None
        request[number] = PyBytes_FromStringAndSize(<const char*>at, length)
        at += length + 2
    start[0] = at
    return request


cdef int64_t header_at(const unsigned char** start, const unsigned char* end, unsigned char mark) noexcept:
    """Return the number in a line that begins with `mark` and move `start` past it, or return -1."""
    cdef const unsigned char* digits = start[0] + 1
    cdef const unsigned char* at = digits
    if start[0] == end or start[0][0] != mark:
        return -1
    while at < end and c"0" <= at[0] <= c"9":
        at += 1
    if end - at < 2 or not is_line_end(at):
        return -1
    start[0] = at + 2
    return natural_at(digits, at - digits)


cdef inline bint is_line_end(const unsigned char* at) noexcept:
    return at[0] == c"\r" and at[1] == c"\n"
