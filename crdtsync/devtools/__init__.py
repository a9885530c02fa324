"""Tools for developers and evaluators: simulators, benchmarks and demos."""
