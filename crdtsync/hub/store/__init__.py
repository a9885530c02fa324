"""How the hub keeps its state in the store: keys, encoding, large values, encryption, and the compiled routines."""
