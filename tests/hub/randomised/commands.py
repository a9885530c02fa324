"""What an operator does to change a hub.  A function that takes dice returns a job, which can run beside writes."""

import shlex
import tomllib

import tomlkit

from tests.cli.running import call
from tests.hub.clock import clock

KILL_SECONDS_MAX = 2.5  # after a command has begun its work


def read_file(trial):
    return tomllib.loads(trial.hub.file.read_text())


def write_file(trial, document):
    trial.journal.note("", "-- the file is edited by hand")
    trial.hub.file.write_text(tomlkit.dumps(document))


def system_of(trial, site):
    """Return the name that `hub init` has given to the site."""
    return list(read_file(trial)["systems"])[trial.sites.index(site)]


def edit_with_init(trial, *options):
    trial.journal.note("", f"-- hub init {shlex.join(options)}")
    before = trial.hub.file.read_text()
    done = call("hub", "init", str(trial.hub.file), *options)
    assert done.code == 0 and trial.hub.file.read_text() != before, f"`hub init` has failed:\n{done.out}{done.err}"


def reload(trial, *options, codes=(0,)):
    trial.journal.note("", "-- hub reload")
    done = trial.hub.command("reload", *options)
    assert done.code in codes, f"`hub reload` has ended with {done.code}:\n{done.out}{done.err}"
    return done


def applying(trial, dice):
    """Return a job after which the hub runs with its changed file."""
    hub, delay = trial.hub, dice.uniform(0, KILL_SECONDS_MAX)
    way = dice.weighted({"reload": 4, "restart": 2, "kill during a reload": 2, "kill after a start": 1})

    def job():
        trial.journal.note("", f"-- the file is applied: {way}")
        if way in ("restart", "kill after a start"):
            hub.stop()
        hub.start()
        if way == "reload":
            reload(trial)
        elif way == "kill during a reload":
            reload(trial, "--wait", 0, codes=(0, 3))
        if way.startswith("kill"):
            clock.sleep(delay)
            hub.kill()
            hub.start()
        assert hub.is_running, "The hub has refused its changed file."
        trial.journal.note("", "-- the file has been applied")

    return job


def removing(trial, dice, *options):
    """Return a job that runs `hub remove` to its end.  The hub may be down afterwards."""
    hub, delay = trial.hub, dice.uniform(0, KILL_SECONDS_MAX)
    way = dice.weighted({"running": 4, "stopped": 1, "killed": 1, "running, and the command is killed": 2})

    def job():
        trial.journal.note("", f"-- hub remove {shlex.join(options)}; the hub is {way}")
        {"stopped": hub.stop, "killed": hub.kill}.get(way, hub.start)()
        if way.endswith("the command is killed"):
            trial.runtime.remove(options, kill_after=delay)
        _remove(trial, options)

    return job


def follow_advice(trial, url=None):
    """Run the commands that the status gives for what has left the file, and return how many it had."""
    commands = dict.fromkeys(row["command"] for row in trial.hub.strict_status()[1]["leftovers"])
    for command in commands:
        trial.journal.note("", f"-- {command}")
        *start, file = shlex.split(command)[:4]
        assert start == ["crdtsync", "hub", "remove"] and (trial.hub.file.parent / file).samefile(trial.hub.file)
        _remove(trial, [url if word == "URL" else word for word in shlex.split(command)[4:]])
    return len(commands)


def _remove(trial, options):
    code, output = trial.runtime.remove(options)
    trial.journal.note("", *(f"-- {line}" for line in output.splitlines() if line))
    assert code == 0 and "Traceback" not in output, f"`hub remove` has failed:\n{output}"
