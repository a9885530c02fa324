"""Lines are long and fall silent, and the application keeps rows locked."""

from tests.hub.randomised.events.registry import event

ROUND_TRIPS = (0.005, 0.02, 0.08, 0.08)  # s
RATES = (None, None, 10e6, 2e6)  # bits a second
LAST_REQUESTS = (b"COMMIT", b"branches", b"transfers")


@event()
def delay_lines(trial, dice):
    """One database is far away, and each of the others may be."""
    far = dice.one(trial.lines)
    for site, line in trial.lines.items():
        is_far = site is far or dice.chance(0.3)
        line.round_trip, line.bits_per_second = (dice.choice(ROUND_TRIPS), dice.choice(RATES)) if is_far else (0, None)
        trial.journal.note(site.name, f"-- a round trip takes {line.round_trip} s, at {line.bits_per_second} bit/s")


@event()
def silence_line(trial, dice):
    site = dice.one(trial.lines)
    trial.journal.note(site.name, "-- the line falls silent")
    trial.lines[site].silence()


@event()
def lose_an_answer(trial, dice):
    """The line falls silent just after a request of the hub, which may have taken locks or committed."""
    site = dice.one(trial.lines)
    text = b"" if trial.setup.uses_mysql else dice.choice(LAST_REQUESTS)  # MySQL's connections are encrypted
    trial.journal.note(site.name, f"-- the line will fall silent after a request with {text.decode()!r}")
    trial.lines[site].silence_after(text)


@event()
def reset_lines(trial, dice):
    """The lines work, but their connections are gone, with all that was under way."""
    trial.journal.note("", "-- the lines are reset")
    for line in trial.lines.values():
        line.cut()
        line.heal()


@event()
def hold_row(trial, dice):
    site = dice.one([each for each in trial.writers if each.server])
    if site and len(trial.writers) > 1 and "accounts" in trial.schema and trial.has_agreed:
        trial.contention.hold_row(site, dice)


@event()
def await_overtaking(trial, dice):
    """The status has to name a held row, and changes that depend on none have to arrive."""

    def unnamed():
        warnings = " ".join(trial.hub.strict_status()[1]["warnings"])
        is_named = any(f"the row of {table} with" in warnings for _, table, _ in trial.contention.held)
        return [] if is_named and "held by session" in warnings else ["the status names no held row with its session"]

    if trial.contention.held and trial.hub.is_running:
        trial.mend_lines()
        trial.await_none(unnamed)
        trial.await_markers()


@event()
def release_rows(trial, dice):
    trial.journal.note("", "-- the locked rows are free")
    trial.contention.release_rows()
