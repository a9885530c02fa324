"""Access control and the audit log."""
