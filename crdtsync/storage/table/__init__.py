"""The row table: the LMDB file that checkpoints write, and its encoding."""
