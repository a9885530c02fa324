"""Moving data between replicas: pushes, anti-entropy, snapshots and repair."""
