"""Server settings, merged from the defaults, a TOML file, the environment and flags. Later sources win.

`table` lists every setting, derived from the settings structs. `sources` reads and merges the sources, `parse` converts
text to values, and `service` defines the settings of the process itself.
"""
