"""Tests with real nodes and processes: kills, partitions, corruption, copied directories and mixed versions."""
