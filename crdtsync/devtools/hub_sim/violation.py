"""The error with which a check ends a run."""


class Violation(AssertionError):
    """A broken promise.  Its text starts with the name of the check and a colon, which shrinking preserves."""
