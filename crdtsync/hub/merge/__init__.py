"""The merge stage: computes a record from the edits of all systems."""
