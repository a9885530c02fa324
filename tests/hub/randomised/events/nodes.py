"""Each site has a node, and single nodes fail.  The events of `distance` and `contention` disturb their lines."""

from tests.hub.clock import clock
from tests.hub.randomised.events.registry import event

AWAY_SECONDS = 14  # longer than the hubs' `failover_after`


@event()
def kill_branch(trial, dice):
    _kill(trial, dice.choice(trial.sites[1:]))


@event()
def kill_office(trial, dice):
    _kill(trial, trial.source)


@event()
def kill_and_start_node(trial, dice):
    _kill(trial, dice.choice(trial.sites))
    trial.start_hub()


@event()
def stay_away(trial, dice):
    """An outage lasts until the hubs have noticed it."""
    clock.sleep(AWAY_SECONDS)


@event()
def await_remaining_sites(trial, dice):
    """The sites that still reach each other have to go on."""
    running = [site for site, node in trial.hub.of.items() if node.is_running]
    if trial.has_agreed and (trial.source in running or trial.setup.is_mesh):
        trial.await_markers(running)


def _kill(trial, site):
    trial.journal.note(site.name, "-- the node is killed")
    trial.hub.of[site].kill()
