"""Import and export of objects as NDJSON or CSV, as specified in docs/reference/data-format.md.

`formats` encodes and parses lines. `exporter` writes them, using `contents` to read objects and `export_file` to create
the file atomically. `importer` applies them in idempotent batches. `checkpoint` stores the position from which an
interrupted run resumes.
"""
