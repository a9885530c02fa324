"""The node's HTTP endpoints. `metrics` serves metrics and health checks; `addresses` validates listen addresses."""
