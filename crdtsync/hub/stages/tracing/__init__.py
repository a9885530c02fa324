"""OpenTelemetry traces from a source's event to each delivery.  See docs/guide/tracing.md.

`startup` needs no OpenTelemetry package.  The others are imported only if tracing is on.
"""
