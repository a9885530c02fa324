"""Orders and other documents with lists in them, read as records."""
