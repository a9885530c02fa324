# MySQL's packets, and its rows in a result or in the binary log, packed as `codec.pack` would pack their dicts.
# The references are in crdtsync.hub.connectors.mysql, and tests/hub/connectors/mysql/test_compiled.py compares the two.
#
# Each routine takes only what is ordinary and well formed. It leaves an unusual value to the column's parser, and an
# unusual row or packet to its reference.

cdef enum:
    # As in `values.Form`.
    FORM_OTHER, FORM_SIGNED, FORM_UNSIGNED, FORM_BOOLEAN, FORM_TEXT, FORM_DECIMAL, FORM_DATE, FORM_DATETIME, FORM_TIMESTAMP
    FORM_DATETIME_IN_UTC, FORM_JSON, FORM_EXACT_JSON

cdef enum:
    MYSQL_PACKET_MAX = 0xFFFFFF  # a packet of this size is continued in the next
    MYSQL_NULL = 0xFB
    MYSQL_END = 0xFE  # a packet that begins with this or more may be an error, or the end of the rows
    MYSQL_PACKED_MAX = 65536  # bytes of a row. A larger one is likely to be decoded anyway
    MYSQL_EVENT_HEADER = 19
    MYSQL_DESCRIPTION = 15
    MYSQL_PAYLOAD = 40
    MYSQL_DIGITS_MAX = 65  # of a DECIMAL


cdef struct MySQLCell:
    int form
    int size, prefix  # in the log: its bytes if they are fixed, or else the bytes that hold their number
    int precision, scale


cdef struct MySQLMoment:
    unsigned int year, month, day, hour, minute, second, microsecond


# -- packets


cdef inline bint take_little(Span* rest, int width, uint64_t* number) noexcept:
    """Read an unsigned number in little-endian order."""
    cdef int index
    if rest.size < width:
        return False
    number[0] = 0
    for index in range(width - 1, -1, -1):
        number[0] = number[0] << 8 | rest.data[index]
    return skip_bytes(rest, width)


cdef inline bint take_packet(Span* rest, Span* packet, uint64_t* sequence) noexcept:
    """Only one that is complete, not empty and not continued."""
    cdef uint64_t size
    if not (take_little(rest, 3, &size) and take_little(rest, 1, sequence) and 0 < size < MYSQL_PACKET_MAX):
        return False
    packet[0] = Span(rest.data, size)
    return skip_bytes(rest, size)


def mysql_result_rows(bytes data not None, Py_ssize_t columns, uint64_t sequence, MySQLColumns packer=None):
    """The rows in the first packets of `data`, as PyMySQL reads them without converters, and the bytes that they take.

    `sequence` is the number that the first packet must have. A row that the `packer` can pack is returned as bytes.
    """
    cdef Span rest = span_of(data), packet
    cdef uint64_t number
    cdef Py_ssize_t used = 0
    cdef list rows = []
    while take_packet(&rest, &packet, &number) and number == (sequence + len(rows)) % 256 and packet.data[0] < MYSQL_END:
        row = None if packer is None or packer.count != columns else packer.packed_packet(packet)
        if row is None and (row := mysql_result_row(packet, columns)) is None:
            break
        rows.append(row)
        used = len(data) - rest.size
    return rows, used


cdef tuple mysql_result_row(Span rest, Py_ssize_t columns):
    cdef list cells = []
    cdef Span raw
    for _ in range(columns):
        if not take_result_cell(&rest, &raw):
            return None
        cells.append(None if raw.data == NULL else bytes_of(raw))
    return tuple(cells)


cdef inline bint take_result_cell(Span* rest, Span* raw) noexcept:
    """Read the next value of a row. NULL has no data."""
    cdef uint64_t size
    if not take_little(rest, 1, &size) or size >= MYSQL_END:
        return False
    if size == MYSQL_NULL:
        raw[0] = Span(NULL, 0)
        return True
    if size > MYSQL_NULL and not take_little(rest, 2 if size == MYSQL_NULL + 1 else 3, &size):
        return False
    raw[0] = Span(rest.data, size)
    return skip_bytes(rest, size)


def mysql_log_events(bytes data not None, Py_ssize_t at, crc32):
    """`binlog.BinaryLog.events` for the ordinary packets from an offset on. Returns them, and where they end.

    `crc32` is None if events have no checksums.
    """
    cdef Span rest = span_of(data), packet, tail
    cdef uint64_t number
    cdef Py_ssize_t checksum_size = 0 if crc32 is None else 4
    cdef list events = []
    if at < 0 or not skip_bytes(&rest, at):
        raise ValueError("The offset is outside the data")
    while take_packet(&rest, &packet, &number) and packet.size > MYSQL_EVENT_HEADER + checksum_size:
        if packet.data[0] or packet.data[5] == MYSQL_DESCRIPTION or packet.data[5] == MYSQL_PAYLOAD:
            break
        event = PyBytes_FromStringAndSize(<const char*>packet.data + 1, packet.size - 1 - checksum_size)
        tail = Span(packet.data + packet.size - checksum_size, checksum_size)
        if take_little(&tail, 4, &number) and <uint64_t>crc32(event) != number:
            break
        events.append(event)
        at = len(data) - rest.size
    return events, at


# -- rows


@cython.final
cdef class MySQLColumns:
    """Those of a row, each as (name, parser, form, size, prefix, precision, scale). One without a parser is skipped."""

    cdef Codec codec
    cdef list names, parsers  # the names are packed
    cdef MySQLCell* cells
    cdef Py_ssize_t count, parsed
    cdef unsigned char date_code

    def __cinit__(self, Codec codec not None, list columns not None):
        cdef MySQLCell* cell
        self.codec, self.names, self.parsers, self.date_code = codec, [], [], codec.codes[_datetime.date]
        self.cells = <MySQLCell*>PyMem_Realloc(NULL, (len(columns) + 1) * sizeof(MySQLCell))
        if self.cells == NULL:
            raise MemoryError
        for column in tuple(columns):
            cell = &self.cells[self.count]
            name, parser, cell.form, cell.size, cell.prefix, cell.precision, cell.scale = column
            if cell.size < 0 or not 0 <= cell.prefix <= 8:
                raise ValueError(f"The column {name} has an impossible size")
            self.names.append(codec.pack(name))
            self.parsers.append(parser)
            self.count += 1
            self.parsed += parser is not None

    def __dealloc__(self):
        PyMem_Free(self.cells)

    cdef int put_parsed(self, Buffer* out, Py_ssize_t index, Span raw) except -1:
        value = self.parsers[index](PyBytes_FromStringAndSize(<const char*>raw.data, raw.size))
        return self.codec.put_value(out, value, 1)

    # -- in a result

    cpdef bytes packed(self, row):
        """The parsed values by name, packed. None if the row is large, or has a value that cannot be packed."""
        cdef Buffer out
        cdef Py_ssize_t index, size = 0
        cdef bytes raw
        if type(row) is bytes:
            return row
        if len(row) < self.count or self.parsed != self.count:
            return None
        open_buffer(&out)
        try:
            put_container(&out, MAP, self.count)
            for index in range(self.count):
                raw = row[index]
                size += 0 if raw is None else len(raw)
                if size > MYSQL_PACKED_MAX:
                    return None
                self.put_column(&out, index, Span(NULL, 0) if raw is None else span_of(raw))
            return taken(&out)
        except (TypeError, ValueError):  # text that is not Unicode, or JSON that is nested too deeply
            return None
        finally:
            close_buffer(&out)

    cdef bytes packed_packet(self, Span rest):
        """`packed`, for a row that is still in its packet."""
        cdef Buffer out
        cdef Py_ssize_t index
        cdef Span raw
        if rest.size > MYSQL_PACKED_MAX or self.parsed != self.count:
            return None
        open_buffer(&out)
        try:
            put_container(&out, MAP, self.count)
            for index in range(self.count):
                if not take_result_cell(&rest, &raw):
                    return None
                self.put_column(&out, index, raw)
            return taken(&out)
        except (TypeError, ValueError):
            return None
        finally:
            close_buffer(&out)

    cdef inline int put_column(self, Buffer* out, Py_ssize_t index, Span raw) except -1:
        put_span(out, span_at(self.names, index))
        if raw.data == NULL:
            return put_span(out, NIL_SPAN)
        return 0 if self.put_printed(out, self.cells[index].form, raw) else self.put_parsed(out, index, raw)

    def read_events(self, rows, parse, resource, version, event_type):
        """`rows.Source.event` of a plain table's rows. `event_type` is `PackedEvent`, and `parse` takes the others."""
        cdef Maker packed = maker_of(event_type), decoded = maker_of(dataclass_of(event_type))
        cdef tuple fields = (resource, None, False, "", None, version, True)
        cdef list events = []
        cdef Maker maker
        for row in rows:
            data = self.packed(row)
            maker = decoded if data is None else packed
            event = maker.make(fields)
            maker.set(event, DATA, parse(row) if data is None else data)
            events.append(event)
        return events

    cdef bint put_printed(self, Buffer* out, int form, Span text) except -1:
        """Pack a value from its text. Returns false, and writes nothing, if that is left to the parser."""
        cdef MySQLMoment moment
        cdef int64_t number
        if form == FORM_SIGNED or form == FORM_UNSIGNED:
            if not mysql_printed_integer(text, &number):
                return False
            put_whole(out, number)
            return True
        if form == FORM_BOOLEAN:
            return text.size == 1 and put_mysql_boolean(out, text.data[0] - 48)
        if form == FORM_TEXT:
            return put_mysql_ascii(out, text)
        if form == FORM_DECIMAL:
            return put_mysql_decimal(out, self.codec.decimal_code, text)
        if form == FORM_JSON or form == FORM_EXACT_JSON:
            return put_json_column(out, text, load_json if form == FORM_JSON else LOADS_EXACTLY)
        if form == FORM_DATE or form == FORM_DATETIME or form == FORM_TIMESTAMP:
            return mysql_printed_moment(text, form == FORM_DATE, &moment) and self.put_moment(out, form, &moment)
        return False

    cdef bint put_moment(self, Buffer* out, int form, MySQLMoment* moment) except -1:
        """As `isoformat` spells it, if a calendar has it."""
        cdef char text[DATETIME_MAX]
        cdef Py_ssize_t size = 26 if moment.microsecond else 19
        if not mysql_is_real(moment):
            return False
        memcpy(text, b"0000-00-00T00:00:00.", 20)
        set_digits(text, 4, moment.year)
        set_digits(text + 5, 2, moment.month)
        set_digits(text + 8, 2, moment.day)
        if form == FORM_DATE:
            put_extension(out, self.date_code, text, 10)
            return True
        set_digits(text + 11, 2, moment.hour)
        set_digits(text + 14, 2, moment.minute)
        set_digits(text + 17, 2, moment.second)
        set_digits(text + 20, 6, moment.microsecond)
        if form == FORM_TIMESTAMP or form == FORM_DATETIME_IN_UTC:
            memcpy(text + size, b"+00:00", 6)
            size += 6
        put_extension(out, self.codec.datetime_code, text, size)
        return True

    # -- in the log

    def logged_rows(self, bytes event not None, Py_ssize_t at, MySQLColumns compared):
        """The new rows of `row_events.RowReader.rows` from an offset on, packed. None if any is not ordinary.

        For an update, `compared` are the same columns, with parsers only for those that must not have changed.
        """
        cdef Span rest = span_of(event), again
        cdef list rows = []
        if at < 0 or not skip_bytes(&rest, at) or self.count == 0:
            return None
        while rest.size:
            if compared is not None:
                old = compared.take_logged(&rest)
                again = rest
                if old is None or old != compared.take_logged(&again):
                    return None
            row = self.take_logged(&rest)
            if row is None:
                return None
            rows.append(row)
        return rows

    cdef bytes take_logged(self, Span* rest):
        cdef const unsigned char* nulls = rest.data
        cdef Py_ssize_t index, start = rest.size
        cdef MySQLCell* cell
        cdef uint64_t size
        cdef Span raw
        cdef Buffer out
        cdef bint is_null
        if not skip_bytes(rest, (self.count + 7) // 8):
            return None
        open_buffer(&out)
        try:
            put_container(&out, MAP, self.parsed)
            for index in range(self.count):
                cell, is_null = &self.cells[index], nulls[index >> 3] >> (index & 7) & 1
                size = 0 if is_null else cell.size
                if cell.prefix and not is_null and not take_little(rest, cell.prefix, &size):
                    return None
                raw = Span(rest.data, size)
                if not skip_bytes(rest, size) or start - rest.size > MYSQL_PACKED_MAX:
                    return None
                if self.parsers[index] is None:
                    continue
                put_span(&out, span_of(self.names[index]))
                if is_null:
                    put_span(&out, NIL_SPAN)
                elif not self.put_logged(&out, cell, raw):
                    self.put_parsed(&out, index, raw)
            return taken(&out)
        except (TypeError, ValueError):
            return None
        finally:
            close_buffer(&out)

    cdef bint put_logged(self, Buffer* out, MySQLCell* cell, Span raw) except -1:
        """`put_printed` for the form that `cells.cell_of` reads."""
        cdef MySQLMoment moment
        cdef unsigned char digits[MYSQL_DIGITS_MAX + 3]
        cdef Span text
        cdef int form = cell.form
        if form == FORM_SIGNED or form == FORM_UNSIGNED:
            return put_mysql_integer(out, raw, form == FORM_SIGNED)
        if form == FORM_BOOLEAN:
            return raw.size == 1 and put_mysql_boolean(out, raw.data[0])
        if form == FORM_TEXT or form == FORM_JSON or form == FORM_EXACT_JSON:
            return self.put_printed(out, form, raw)
        if form == FORM_DECIMAL:
            if not mysql_logged_decimal(raw, cell.precision, cell.scale, digits, &text):
                return False
            return put_mysql_decimal(out, self.codec.decimal_code, text)
        if form == FORM_DATE or form == FORM_DATETIME or form == FORM_TIMESTAMP or form == FORM_DATETIME_IN_UTC:
            return mysql_logged_moment(raw, form, &moment) and self.put_moment(out, form, &moment)
        return False


def mysql_change_events(list rows not None, resource, str operation not None, own, beginning, version, event_type):
    """The events that `decoder.Decoder` makes of a plain table's packed rows. Their versions follow `version`."""
    cdef Maker maker = maker_of(event_type)
    cdef list events = []
    deleted, time, transaction = operation == "delete", beginning.time, beginning.id
    for data in rows:
        version += 1
        events.append(maker.make((
            resource, data, deleted, "", time, version, False, own, None, (), None, "", operation, False, "", "", "",
            transaction,
        )))
    return events


include "hub_mysql_values.pxi"
