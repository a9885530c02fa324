"""Adds keys to the text that `hub init` has written."""

import re


def with_flow_keys(text, keys, first=0):
    """Add the keys to each flow, from the one with the number `first`."""
    head, *flows = text.split("[[flows]]\n")
    assert flows[first:]
    return "[[flows]]\n".join([head, *flows[:first], *(f"{keys}\n{flow}" for flow in flows[first:])])


def with_system_keys(text, keys):
    edited, count = re.subn(r"(?m)^\[systems\.\w+\]\n", lambda found: f"{found[0]}{keys}\n", text)
    assert count
    return edited


def without_guards(text):
    return with_system_keys(text, "guard_triggers = false")
