"""Tests of the system as a whole: the protocol model, faults, fuzzing and floods."""
