"""Small modules that any layer may use: the clock, system calls, thread pools, and the paths of moved modules."""
