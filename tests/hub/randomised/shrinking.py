"""Leaves steps out of a failing plan for as long as it still fails."""


def shrunk(plan, fails):
    """Yield ever shorter plans for which `fails(plan)` holds.  No single step can be left out of the last."""
    size = max(len(plan.steps) // 2, 1)
    while True:
        start, before = len(plan.steps), plan
        while start > 0:
            start = max(start - size, 0)
            shorter = plan._replace(steps=plan.steps[:start] + plan.steps[start + size :])
            if fails(shorter):
                plan = shorter
                yield plan
        if size == 1 and plan == before:
            return
        size = max(size // 2, 1)
