"""Changes of the hub's file, with the real commands, while the applications go on writing.

Nobody can say which of the writes during a removal still arrive.  So those are all inserts: what leaves must have every
earlier row, may lack these, and has to equal the oracle in each row that it has.
"""

import copy
import json

from tests.hub.randomised import catalogues, commands, rows, writes
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.events.traffic import write, write_one_row, write_steadily
from tests.hub.randomised.jobs import Job
from tests.hub.randomised.schema import Schema

WRITES_DURING_A_CHANGE = 60
FIRST_PAUSE, PAUSE_GROWTH = 0.04, 1.05  # together 14 s, unless the change is done earlier
SOURCE_KEYS = ("new_tables", "known_tables", "except")  # only a flow with "*" has them
MISTAKES = (
    "[entities.unfinished",
    "[entities.misspelt]\nresorce = 'marker'",
    "[[flows]]\nsystem = 'nowhere'\nentity = 'marker'\ndirection = 'out'",
)


@event()
def add_database(trial, dice):
    site, is_two_way = trial.all_sites[-1], dice.chance(0.7)
    if site in trial.sites or site in trial.departed or not trial.has_agreed:
        return
    commands.edit_with_init(trial, "--to", site.database.url, *["--two-way"] * is_two_way)
    trial.choose_about_drops()
    trial.add_subsets([*trial.sites, site])
    _apply(trial, dice)
    writers = [*trial.writers, *[site] * is_two_way]
    trial.sites.append(site)
    trial.ids.note_new_site(site)
    trial.ids.note_writers(writers)
    write_steadily(trial, dice)
    trial.agree()
    trial.writers = writers


@event()
def remove_database(trial, dice):
    """Its application stops just before, and `hub remove` has to deliver what is pending in both directions."""
    if site := _leaving_site(trial, dice):
        _leave_pending(trial, dice)
        trial.writers = [each for each in trial.writers if each is not site]
        due = _tags(trial)
        _during(trial, dice, commands.removing(trial, dice, "--system", commands.system_of(trial, site)), _insert)
        _see_off(trial, dice, site, due)


@event()
def edit_database_out(trial, dice):
    """The hub removes nothing until the operator follows the status's advice."""
    if site := _leaving_site(trial, dice):
        trial.agree()
        trial.writers = [each for each in trial.writers if each is not site]
        due, traces = _tags(trial), catalogues.traces(site)
        document, name = commands.read_file(trial), commands.system_of(trial, site)
        del document["systems"][name]
        document["flows"] = [flow for flow in document["flows"] if flow["system"] != name]
        commands.write_file(trial, document)
        _during(trial, dice, commands.applying(trial, dice), _insert)
        assert catalogues.traces(site) == traces, f"The hub has changed its objects in {site.name} unasked."
        assert commands.follow_advice(trial, site.database.url), f"The status does not say that {name} has left."
        _see_off(trial, dice, site, due)


@event()
def make_two_way(trial, dice):
    """A copy's application inserts as soon as the file is applied, and edits once the status says that it is read."""
    if sites := _some_or_all([site for site in trial.sites if site not in trial.writers], trial, dice):
        commands.edit_with_init(trial, *_to(trial, sites), "--two-way")
        _apply(trial, dice)
        trial.writers = [*trial.writers, *sites]
        trial.ids.note_writers(trial.writers)
        for _ in range(10):
            _insert(trial, dice)
        systems = [commands.system_of(trial, site) for site in sites]
        trial.await_none(lambda: _unread_flows(trial, systems))
        write_steadily(trial, dice)


@event()
def make_one_way(trial, dice):
    """As the manual says, the applications of these databases stop first."""
    if sites := _some_or_all(trial.writers[1:], trial, dice):
        trial.agree()
        trial.writers = [site for site in trial.writers if site not in sites]
        commands.edit_with_init(trial, *_to(trial, sites), "--one-way")
        _apply(trial, dice)
        _during(trial, dice, lambda: commands.follow_advice(trial))


@event()
def remove_table_and_add_it_again(trial, dice):
    """Those that refer to it go too.  All writers use them meanwhile, and all those writes count afterwards."""
    if not (table := dice.one(trial.schema.open_tables)):
        return
    _await_migrations(trial)
    leaving = Schema({each.name: each for each in trial.schema.with_descendants(table)})
    _leave_pending(trial, dice)
    due = _tags(trial)
    trial.application.claims.unsynced = set(leaving)
    options = [part for name in leaving for part in ("--table", name)]
    _during(trial, dice, commands.removing(trial, dice, *options), _insert)
    trial.start_hub()
    had = {site: _require_rows(trial, site, leaving, due) for site in trial.sites}
    trial.questions.moved_rows.note_removal(leaving.values())

    for site in trial.writers * 5:
        had[site] |= _insert(trial, dice, site, leaving)
    trial.await_markers()
    for site, tags in had.items():
        found = _require_rows(trial, site, leaving, due)
        assert found == tags, f"In {site.name}, rows of a removed table have come or gone: {found ^ tags}"

    for _ in range(4):
        write(trial, dice)
    commands.edit_with_init(trial, "--tables", ",".join(leaving))
    _apply(trial, dice)
    trial.agree()
    trial.application.claims.unsynced = set()


@event()
def leave_column_out_and_take_it_in(trial, dice):
    """All writers use it meanwhile, and all those writes count afterwards."""
    _await_migrations(trial)
    document, text = commands.read_file(trial), trial.hub.file.read_text()
    entities = {keys["resource"]: name for name, keys in document["entities"].items()}
    table = dice.one([each for each in trial.schema.open_tables if each.key and each.name in entities])
    optional = [each for each in table.free_columns if each.is_nullable or each.default is not None] if table else []
    if not (column := dice.one(optional)):
        return
    trial.journal.note("", f"-- {table.name}.{column.name} is left out")
    kept = {name: json.dumps(name) for name in table.columns if name not in (column.name, *table.key)}
    for system in list(document["systems"])[dice.choice((0, 1)) :]:  # the source may go on reading it
        give_map(document["flows"], system, entities[table.name], kept)
    commands.write_file(trial, document)
    _apply(trial, dice)
    for _ in range(4):
        write(trial, dice)
    trial.await_markers()
    trial.await_none(lambda: list(trial.wrong_status()))
    trial.hub.file.write_text(text)
    _apply(trial, dice)


@event()
def try_faulty_file(trial, dice):
    """Beside its mistake, the file has lost a database, which must go on getting every change."""
    trial.start_hub()
    hub, text, document = trial.hub, trial.hub.file.read_text(), commands.read_file(trial)
    document["flows"] = [flow for flow in document["flows"] if flow["system"] != list(document["systems"])[-1]]
    commands.write_file(trial, document)
    hub.file.write_text(f"{hub.file.read_text()}\n{dice.choice(MISTAKES)}\n")
    _leave_pending(trial, dice)
    refusal = _during(trial, dice, lambda: commands.reload(trial, codes=(1,)))
    assert hub.file.name in refusal.out + refusal.err, f"The refusal does not say where the mistake is: {refusal}"
    trial.await_markers()
    assert not hub.strict_status()[0], "The status hides that the hub has refused its file."
    if dice.chance(0.3):
        hub.stop()
        hub.start()
        assert not hub.is_running, "The hub has started with a faulty file."
        hub.kill()
    hub.file.write_text(text)
    _apply(trial, dice)


@event()
def remove_hub(trial, dice):
    """The last step of a plan.  As the manual says, the applications stop first, but their writes are still pending."""
    trial.finish()
    _leave_pending(trial, dice)
    commands.removing(trial, dice)()
    assert not (wrong := trial.wrong_databases()), "\n".join(["After the removal of the hub:", *wrong])
    for site in trial.sites:
        trial.application.claims.release()
        _require_independence(trial, dice, site)


# -- writes around a change


def _apply(trial, dice):
    _leave_pending(trial, dice)
    _during(trial, dice, commands.applying(trial, dice))


def _leave_pending(trial, dice):
    with trial.runtime.briefly_frozen():
        write(trial, dice)
        write(trial, dice)


def _during(trial, dice, job, write_once=write_one_row):
    """Return the job's result.  The number of writes is fixed, so that a seed's statements do not depend on timing."""
    job = Job(job)

    def steps():
        for number in range(trial.setup.share_of(WRITES_DURING_A_CHANGE)):
            write_once(trial, dice)
            yield 0 if job.is_done else FIRST_PAUSE * PAUSE_GROWTH**number

    return trial.runtime.run_beside(job, steps())


def _insert(trial, dice, site=None, tables=None):
    """Insert a row, and return (table, tag) for what is new."""
    before = _tags(trial)
    with trial.application.transaction(site or dice.choice(trial.writers)) as transaction:
        if table := dice.one([each for each in writes.usable_tables(transaction) if not tables or each.name in tables]):
            writes.insert(transaction, table, dice, 1)
    return _tags(trial) - before


def _await_migrations(trial):
    """An operator cannot name a table that the hub does not know yet."""
    if not trial.has_followed_migrations:
        trial.agree()


# -- the file


def _some_or_all(sites, trial, dice):
    return dice.some(sites, dice.choice((1, 2))) if trial.has_agreed else []


def _to(trial, sites):
    return [part for site in sites for part in ("--to", commands.system_of(trial, site))]


def _unread_flows(trial, systems):
    flows = [flow for flow in trial.hub.strict_status()[1]["flows"] if flow["system"] in systems]
    return [f"{flow['name']} is still preparing" for flow in flows if flow["phase"] == "preparing"]


def give_map(flows, system, entity, columns):
    """Give the entity a flow of its own in the system, which has only these columns."""
    theirs = [flow for flow in flows if flow["system"] == system]
    named = [flow for flow in theirs if flow["entity"] == entity]
    if not named:
        wildcard = next(flow for flow in theirs if flow["entity"] == "*")
        named = [{key: value for key, value in wildcard.items() if key not in SOURCE_KEYS} | {"entity": entity}]
        flows += named
    named[0] |= {"all_columns": False, "map": columns}


# -- what has left


def _leaving_site(trial, dice):
    if len(trial.sites) < 3 or not trial.has_agreed:
        return None
    _await_migrations(trial)
    return dice.one(trial.sites[1:])


def _see_off(trial, dice, site, due):
    """Check a database that has left, and note its rows, which must not change any more."""
    trial.sites.remove(site)
    _require_rows(trial, site, trial.schema, due)
    _require_independence(trial, dice, site)
    trial.departed[site] = copy.deepcopy(trial.schema), rows.read(site, trial.schema)


def _tags(trial):
    """Return (table, tag) for the oracle's rows."""
    return {(table, tag) for table, by_tag in trial.application.rows.items() for tag in by_tag}


def _require_rows(trial, site, tables, due):
    """The site's `tables` have the rows of `due`, and all that they have equals the oracle's.  Returns their tags."""
    found, expected = rows.read(site, trial.schema), rows.read(trial.oracle, trial.schema)
    tags = {(name, row["tag"]) for name in tables for row in found[name]}
    wanted = due | tags
    expected |= {name: [row for row in expected[name] if (name, row["tag"]) in wanted] for name in tables}
    for table in tables.values() if site.kind != trial.source.kind else ():
        # What the source computes for a later row is a further change, which need not have arrived either.
        computed = [each.name for each in table.columns.values() if each.is_filled and not each.ids_of]
        later = {row["tag"]: row for row in found[table.name] if (table.name, row["tag"]) not in due}
        for row in (each for each in expected[table.name] if each["tag"] in later):
            row |= {name: None for name in computed if later[row["tag"]][name] is None}
    wrong = list(rows.differences(tables, expected, found, is_exact=False))
    assert not wrong, "\n".join([f"{site.name} lacks what it had to have when it left:", *wrong])
    return tags


def _require_independence(trial, dice, site):
    """Nothing of the hub is left in the site, and its application can insert into every table."""
    assert not (traces := catalogues.traces(site)), f"The hub has left these in {site.name}: {traces}"
    with trial.application.transaction(site) as transaction:
        for table in writes.usable_tables(transaction):
            writes.insert(transaction, table, dice, 3)
        transaction.roll_back()
