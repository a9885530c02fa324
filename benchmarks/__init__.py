"""Benchmarks. Run them from the repository root, for example `python -m benchmarks.micro.kernels`."""
