"""Power loss tests: record a real process's writes and syncs, then rebuild disk images that a power cut could leave."""
