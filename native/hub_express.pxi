# Takes the ordinary events at the start of a page through the stages one event at a time, while its data is in the
# processor's cache. The reference is `Intake._apply_page`, and tests/hub/test_settled.py compares the two.

cdef enum EventField:
    # Positions in `connector.Event`, which the released interface fixes.
    RESOURCE, DATA, DELETED, ID, TIME, VERSION, CURRENT, OWN, REF, ALIASES, PREVIOUS, CORRELATION, TYPE, ERASE, ERROR
    TRANSACTION = 17

cdef enum:
    TEXT_MAX = 256  # as in `inbound.arrivals`

cdef bytes NO_ID = b"\xa0"


@cython.final
cdef class Lane:
    """One flow's share of a page."""

    cdef ColumnReader columns
    cdef public SettledReader reader  # set it once `keys` are loaded
    cdef readonly list keys, edited_keys  # of all its events, and of those that are no echoes
    cdef readonly list delays  # s from change to arrival, of the latter
    cdef readonly Py_ssize_t applied, unchanged

    def __cinit__(self, ColumnReader columns not None):
        self.columns, self.keys, self.edited_keys, self.delays = columns, [], [], []


@cython.final
cdef class Express:
    """For one page. `lanes` are by resource, or under "" for all resources. `event_type` is `PackedEvent`."""

    cdef Codec codec
    cdef Maker events  # reads the fields of both kinds of events
    cdef dict lanes
    cdef object checksum
    cdef list found  # the lane and the key of each event that may be taken, in turn
    cdef readonly list entries  # of the event log, packed

    def __cinit__(self, Codec codec not None, event_type, dict lanes not None, checksum):
        self.codec, self.events, self.lanes, self.checksum = codec, maker_of(event_type), lanes, checksum
        self.found, self.entries = [], []

    def find_keys(self, list events not None, double latest):
        """Give the lanes the keys of the leading events that are ordinary changes, up to the time `latest`."""
        cdef Lane lane
        decoded_type = dataclass_of(self.events.kind)
        for event in events:
            if not (type(event) is self.events.kind or type(event) is decoded_type):
                return
            if not self.is_ordinary(event, latest):
                return
            lane = self.lanes.get(self.events.get(event, RESOURCE)) or self.lanes.get("")
            key = None if lane is None else self.key_of(event, lane.columns)
            if key is None:
                return
            lane.keys.append(key)
            if not self.events.get(event, OWN):
                lane.edited_keys.append(key)
            self.found.append(lane)
            self.found.append(key)

    cdef object key_of(self, event, ColumnReader columns):
        data = self.events.get(event, DATA)
        if type(data) is bytes and type(event) is self.events.kind:
            part = key_in(data, columns.packed_key_column)
            if part is not None:
                return plain_key(part)
            data = event.data
        return plain_key((<dict>data).get(columns.key_column)) if type(data) is dict else None

    cdef bint is_ordinary(self, event, double latest) except -1:
        cdef Maker fields = self.events
        time, kind = fields.get(event, TIME), fields.get(event, TYPE)
        if type(time) is not float or not 0 < <double>time <= latest or fields.get(event, VERSION) is None:
            return False
        if type(kind) is not str or not 0 < len(<str>kind) <= TEXT_MAX:
            return False
        return not (
            fields.get(event, DELETED)
            or fields.get(event, ID)
            or fields.get(event, ALIASES)
            or fields.get(event, PREVIOUS)
            or fields.get(event, CORRELATION)
            or fields.get(event, ERASE)
            or fields.get(event, ERROR)
        )

    def take(self, list events not None, origin, str prefix not None):
        """Apply the events whose keys were found, up to the first that needs the stages. Returns their number."""
        cdef Snapshot snapshot = Snapshot()
        cdef Py_ssize_t number
        snapshot.received, snapshot.baseline, snapshot.trace = origin.received, False, ""
        for number in range(len(self.found) // 2):
            snapshot.key, snapshot.correlation = self.found[2 * number + 1], f"{prefix}{number}"
            if not self.take_event(<Lane>self.found[2 * number], events[number], snapshot):
                return number
        return len(self.found) // 2

    cdef bint take_event(self, Lane lane, event, Snapshot snapshot) except -1:
        cdef Maker fields = self.events
        cdef bytes packed = None if lane.reader is None else self.fill(lane.columns, event, snapshot)
        if packed is None:
            return False
        snapshot.time, snapshot.version = fields.get(event, TIME), fields.get(event, VERSION)
        snapshot.own, snapshot.ref = fields.get(event, OWN), fields.get(event, REF)
        snapshot.transaction = fields.get(event, TRANSACTION)
        outcome = lane.reader.take_snapshot(snapshot)
        if outcome is None:
            return False
        if outcome is UNCHANGED:
            lane.unchanged += 1
        else:
            lane.applied += 1
        if not snapshot.own:
            lane.delays.append(snapshot.received - snapshot.time)
        if not (snapshot.own and outcome is UNCHANGED):
            self.log(lane, fields.get(event, TYPE), snapshot, outcome, packed)
        return True

    cdef bytes fill(self, ColumnReader columns, event, Snapshot snapshot):
        """Give the snapshot an event's fields. Returns its packed data, or None if it needs the stages."""
        cdef bytes packed
        data = self.events.get(event, DATA)
        if type(data) is bytes:
            packed = data
            if columns.fill_from_packed(snapshot, packed):
                return packed
        else:
            try:
                packed = self.codec.pack(data)
            except (TypeError, ValueError):
                return None
        return packed if columns.fill(snapshot, event.data, packed) else None

    cdef int log(self, Lane lane, kind, Snapshot snapshot, outcome, bytes packed) except -1:
        """Pack the `event_log.Entry`."""
        cdef Buffer out
        open_buffer(&out)
        try:
            put_container(&out, ARRAY, 8)
            put_span(&out, span_of(NO_ID))
            put_text(&out, kind)
            self.codec.put_value(&out, snapshot.time, 0)
            put_text(&out, outcome)
            put_text(&out, self.checksum(packed))
            put_text(&out, snapshot.correlation)
            put_container(&out, ARRAY, 1)
            put_text(&out, lane.reader.prefix + snapshot.key)
            put_span(&out, NIL_SPAN)
            self.entries.append(taken(&out))
        finally:
            close_buffer(&out)
        return 0
