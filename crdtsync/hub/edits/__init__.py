"""The stage that finds a system's edits among its snapshots."""
