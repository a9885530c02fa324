"""Logical time, as pure values without I/O.

- `vector`: version vectors, which the code calls clocks.
- `hybrid`: the hybrid logical clock that timestamps last-writer-wins registers.
- `stability`: the stable version vector, which bounds garbage collection.
- `tokens`: version vectors encoded as session tokens.
"""
