"""The write-ahead log: segments on disk, record framing and replay."""
