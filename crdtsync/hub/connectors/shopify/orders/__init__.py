"""Orders: reading them and the stock that they take, and writing their shipments, cancellations and notes."""
