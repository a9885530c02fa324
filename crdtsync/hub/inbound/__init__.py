"""The read stage: brings each system's events in, durably."""
