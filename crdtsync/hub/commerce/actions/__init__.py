"""Shipments, cancellations and notes: writes to a shop that cannot be taken back.

- A shipment is not planned while it or a line has changed in a transaction that is half read, or a part of it would be
  shipped.
- After a start, actions wait up to a minute until their databases' logs are read, or a restored hub could announce a
  tracking number that has been replaced.
- An edit that takes a record out of an action's `where` leaves a mark, so that a shipment which matched only while the
  hub was behind is not overlooked.
"""
