"""Opens the answer to a pull in one call, where the engine reads it in time slices."""


def open_transfer(replica, bucket, their_clock):
    """Return the outgoing delta, or None if it is too large or the bucket is not served."""
    slices = replica.answering(bucket, their_clock, replica.settings.transfer_bytes_max)
    try:
        while True:
            next(slices)
    except StopIteration as end:
        return None if end.value is None else replica.outgoing(bucket, their_clock, 0, end.value)
