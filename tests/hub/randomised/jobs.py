"""A command of the operator that runs beside the application's writes."""


class Job:
    """It wraps a function, and tells the writers whether that has ended."""

    def __init__(self, function):
        self._function, self.is_done = function, False

    def __call__(self):
        try:
            return self._function()
        finally:
            self.is_done = True
