"""Small modules that any layer may use: the clock, system calls, thread pools, extras and moved modules."""
