"""What a trial has done, for the report of a failure."""

import re
import time

from tests.hub.clock import clock

LONG_VALUE = re.compile(r"([\w+/]{24})[\w+/]{60,}")
LINE_MAX = 1500


class Journal:
    def __init__(self):
        self.entries = []  # (time, who, texts)

    def note(self, who, *texts):
        self.entries.append((clock.time(), who, texts))

    def lines(self, *, is_whole):
        """The times are those of the hub's log."""
        for at, who, texts in self.entries:
            moment = time.strftime("%H:%M:%S", time.localtime(at)) + f"{at % 1:.3f}"[1:]
            for text in texts:
                yield f"{moment} {who:8} {text if is_whole else shortened(text)}"


def shortened(text):
    text = LONG_VALUE.sub(r"\1...", text).replace("\n", "\\n").replace("\r", "\\r")
    return text if len(text) <= LINE_MAX else f"{text[:LINE_MAX]}... ({len(text):,} characters)"
