"""Small modules for any layer: the clock, system calls, thread pools, SQL placeholders, extras and moved modules."""
