"""Which system answers at an address, and whether the hub itself was restored."""
