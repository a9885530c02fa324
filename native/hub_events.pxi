# The loops over a page's events in the read stage. The references are in crdtsync.hub.inbound.

cdef enum:
    TEXT_MAX = 256
    RECORDS_MAX = 1000


def plain_arrival(event, origin, double latest, str prefix not None, Py_ssize_t number, arrival_type):
    """`arrivals.arrival_of` for an event without ids and with a credible time, or None."""
    time, version = event.time, event.version
    if type(time) is not float or not 0 < <double>time <= latest or version is None or event.id or event.correlation:
        return None
    return arrival_type(event, origin, time, version, f"{prefix}{number}")


def plain_entry(finding, Codec codec not None, checksum, entry_type):
    """`Reporter._entry` without a payload or a cipher, for an event with a time and a short type, or None."""
    arrival = finding.arrival
    event = arrival.event
    time, kind, records = event.time, event.type, finding.records
    if type(time) is not float or not isfinite(time) or event.id or not 0 < len(kind) <= TEXT_MAX:
        return None
    if len(records) > RECORDS_MAX:
        return None
    try:
        packed = codec.pack(event.data)
    except (TypeError, ValueError):
        return None
    return entry_type("", kind, time, finding.outcome, checksum(packed), arrival.correlation, records, None)
