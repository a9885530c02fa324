"""The commit stage: writes a page's effects to the store."""
