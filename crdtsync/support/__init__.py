"""Small modules for any layer, such as the clock and thread pools.  `portable/` knows the operating systems."""
