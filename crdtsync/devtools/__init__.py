"""Tools for developers and evaluators: simulator, benchmarks, demos and the Maelstrom adapter."""
