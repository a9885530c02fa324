"""System tests: the protocol model, fault injection, fuzzing and floods."""
