"""Runs a plan as a test.  A failure is shrunk, and names the command that replays it."""

import itertools
import os
import re
import time

from tests.hub.randomised.shrinking import shrunk
from tests.hub.randomised.trial import trial_of

PATIENCE = float(os.environ.get("RANDOMISED_PATIENCE", "120"))
SYMPTOM_CHARACTERS = 70


def numbers(text):
    """Return the numbers in a text such as "7,20-29"."""
    ranges = [part.split("-") for part in text.split(",") if part]
    return [number for ends in ranges for number in range(int(ends[0]), int(ends[-1]) + 1)]


def chosen_seeds():
    return numbers(os.environ.get("RANDOMISED_SEEDS", ""))


def shrink_seconds(default):
    return float(os.environ.get("RANDOMISED_SHRINK", default))


def attempt(plan, folder, server_of=None):
    """Run the plan in new databases, and return None or (the error, the trial's report)."""
    folder.mkdir()
    with trial_of(plan, folder, server_of, PATIENCE) as trial:
        try:
            trial.run()
        except Exception as error:
            return error, trial.report(error)
    return None


def require_success(whole, folder, selection, server_of=None, *, shrink_for=0.0):
    """Raise the error of the shortest failing plan that `shrink_for` seconds can find.

    `selection` is the end of a command that runs this test.
    """
    folders = (folder / f"run{number}" for number in itertools.count(1))
    steps = numbers(os.environ.get("RANDOMISED_STEPS", ""))
    plan = whole.only(steps) if steps else whole
    if (failure := attempt(plan, next(folders), server_of)) is None:
        return
    deadline, failures = time.monotonic() + shrink_for, {plan: failure}

    def fails(shorter):
        failures[shorter] = attempt(shorter, next(folders), server_of) if time.monotonic() < deadline else None
        return failures[shorter] is not None and _symptom(failures[shorter][0]) == _symptom(failure[0])

    *_, plan = plan, *shrunk(plan, fails)
    error, report = failures[plan]
    print(report)
    kept = "" if plan == whole else f"RANDOMISED_STEPS={','.join(str(step.number) for step in plan.steps) or 0} "
    error.add_note(f"Seed {plan.seed}: {plan.setup}, with the steps: {' '.join(step.event for step in plan.steps)}")
    error.add_note(f"To replay it: PYTHONHASHSEED=0 RANDOMISED_SHRINK=0 {kept}{selection}")
    raise error


def _symptom(error):
    """A shorter plan has to fail in the same way, but may do so with other numbers."""
    return type(error), re.sub(r"\d+", "", str(error).partition("\n")[0])[:SYMPTOM_CHARACTERS]
