"""The write-ahead log (WAL, `journal` in identifiers and file names): segments, record framing and replay."""
