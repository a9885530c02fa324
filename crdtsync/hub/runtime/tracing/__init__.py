"""OpenTelemetry traces from a source's event to each delivery.  See docs/guide/tracing.md.

`context`, `settings` and `startup` need no OpenTelemetry package.  The others are imported only if tracing is on.
"""
