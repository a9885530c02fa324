"""Checks a hub file, and each system that it names.  Nothing is changed in a system."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from itertools import chain

from crdtsync.errors import ConfigError
from crdtsync.hub.config import load, wildcards
from crdtsync.hub.config.added import extended
from crdtsync.hub.config.checks import connector_with_state, keys_of, without_listener
from crdtsync.hub.config.columns import TYPE_NAMES
from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.config.elsewhere import suits_no_node
from crdtsync.hub.config.ids import holds_rows, is_database
from crdtsync.hub.config.partitions import related_tables
from crdtsync.hub.config.reach import elsewhere, reaches
from crdtsync.hub.config.renames import FindFollowed
from crdtsync.hub.config.risks import risks
from crdtsync.hub.config.sites.members import members_with_subsets
from crdtsync.hub.config.subsets import one_way_filters
from crdtsync.hub.connector import Connector, Problem, Unavailable
from crdtsync.hub.connectors.leases.settings import coordinator_for
from crdtsync.hub.connectors.messengers import Message, Messenger
from crdtsync.hub.connectors.sql.connector import SqlServer
from crdtsync.hub.connectors.standard_webhooks import key_of
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import TableDefinition, one_look
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.operations.foreign_keys import foreign_key_problems
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.rules import uncopied
from crdtsync.hub.rules.identity import mix_ups
from crdtsync.hub.rules.identity.checks import identify
from crdtsync.hub.rules.ids.checks import problems as id_problems
from crdtsync.hub.rules.ids.interleaving.preview import remarks
from crdtsync.hub.rules.ids.ranges.preview import Preview
from crdtsync.hub.rules.migrations.shared_keys import hold_for_shared_key
from crdtsync.hub.rules.privacy.columns import refused_blanks
from crdtsync.hub.rules.subsets.shape import Shaper, Unusable, origins
from crdtsync.hub.rules.triggers.advice import foresee
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

TEST_MESSAGE = Message(
    "test", "[test] hub: notifications arrive", ["Nothing is wrong."], ["Sent by `crdtsync hub check --notify`."]
)


def check(
    path: str | os.PathLike[str],
    *,
    connect: bool = True,
    notify: bool = False,
    environment: Mapping[str, str] | None = None,
    find_followed: FindFollowed | None = None,
) -> Iterator[Row]:
    """Findings as they are made: level (`error`, `warning` or `ok`), where (`file:line`), system and message.

    A system without errors gets one `ok`.  So does each of its ranges of ids, and what its check has seen.
    Systems are only checked once the file is valid.  `find_followed` may be slow, so it is called only once a
    database does not fit the file.  With `notify`, each receiver of notifications gets a test message.
    """
    try:
        config = load(path, environment)
        if config.without_settings and suits_no_node(config):
            raise ConfigError("\n".join(config.without_settings.values()))
        yield from _test_messages(config) if notify else ()
        yield from _findings(config, connect, find_followed)
    except ConfigError as error:
        for line in error.message.splitlines():
            match = re.fullmatch(rf"({re.escape(os.path.normpath(path))}(?::\d+)?): (.*)", line)
            yield finding("error", match[1] if match else str(path), "", match[2] if match else line)


def _findings(config: HubConfig, connect: bool, find_followed: FindFollowed | None) -> Iterator[Row]:
    """Raises ConfigError if the file does not go with the migrations that the hub has followed."""
    yield from _file(config)
    yield from check_coordinator(config) if connect else ()
    answers: dict[str, Identity] = {}
    for name in config.systems:
        found = list(check_system(config, name, connect=connect, answers=answers))
        if connect and find_followed and is_database(config, name) and any(map(_may_be_about_migration, found)):
            (namings, endings, *_), find_followed = find_followed(config), None
            if namings or endings:
                config = extended(config, endings, namings)
                answers.pop(name, None)
                found = list(check_system(config, name, answers=answers))
        yield from found
    yield from chain(_interleaving(config), _ranges(config), _subsets(config)) if connect else ()


def _test_messages(config: HubConfig) -> Iterator[Row]:
    if not config.hub.notify:
        yield finding("error", config.where(), "", "The file has no [[hub.notify]], so no test message was sent.")
    for index, receiver in enumerate(config.hub.notify):
        where = config.where("hub", "notify", index, "url")
        try:
            Messenger(receiver.url).send(TEST_MESSAGE)
        except Unavailable as error:
            yield finding(
                "error", where, "", f"{receiver.label} did not get the test message. {error} Check its `url`."
            )
        else:
            yield finding("ok", where, "", f"{receiver.label} has taken the test message.")


def _may_be_about_migration(row: Row) -> bool:
    return bool(row["level"] == "error" or (row["level"] == "warning" and re.search("column|key", row["message"])))


def _interleaving(config: HubConfig) -> Iterator[Row]:
    with ExitStack() as stack:
        found = list(
            remarks(config, None, lambda name: stack.enter_context(closing(connector_with_state(config, name, None))))
        )
    yield from (finding(level, config.where("systems", name), name, text) for name, level, text, _ in found)


def _ranges(config: HubConfig) -> Iterator[Row]:
    with ExitStack() as stack:
        preview = Preview(
            config,
            None,
            lambda name: stack.enter_context(closing(connector_with_state(config, name, None))).catalogue(),
        )
    for level, found in (("ok", preview.notes), ("warning", preview.warnings)):
        for name, texts in found.items():
            yield from (finding(level, config.where("systems", name), name, text) for text in texts)


def _subsets(config: HubConfig) -> Iterator[Row]:
    """A system that cannot be read has had its finding."""
    conditions = {name: each.subset for name, each in config.systems.items() if each.subset}
    tables: dict[str, TableDefinition] = {}
    for system, flows in grouped(origins(config).values(), lambda flow: flow.system).items() if conditions else ():
        if not reaches(config, system, None):
            return
        with (
            suppress(Unavailable),
            closing(connector_with_state(config, system, None)) as connector,
            one_look(catalogue := connector.catalogue()),
        ):
            tables |= {flow.entity: table for flow in flows if (table := catalogue.table(flow.resource))}
    for name, condition in conditions.items() if tables.keys() == origins(config).keys() else ():
        try:
            Shaper(config, None, tables, condition).shape({}, lambda entity, fields: True)
        except Unusable as error:
            advice = "If a migration has renamed a column, change nothing: `crdtsync hub plan` knows that."
            yield finding("error", config.where("systems", name, "subset"), name, f"{error} {advice}")


def check_coordinator(config: HubConfig) -> Iterator[Row]:
    """The finding of `check` about etcd or Kubernetes, if the file has leases."""
    if config.hub.coordination == "majority":
        return
    where = config.where("hub", "coordination")
    try:
        with closing(coordinator_for(config)) as coordinator:
            coordinator.check()
    except ConfigError as error:
        yield finding("error", where, "", error.message.removeprefix(f"{where}: "))
    except Unavailable as error:
        yield finding("error", where, "", config.redact(str(error)))
    else:
        yield finding("ok", where, "", f"The hub can keep its leases in {config.hub.coordination}.")


def as_on_node(config: HubConfig, store: State) -> HubConfig:
    """Return the file for a command that runs inside a hub's process, and so reaches no more than that hub."""
    far = {name: elsewhere(config, name) for name in config.systems if not reaches(config, name, store)}
    return replace(config, without_settings=far | config.without_settings)


def check_system(
    config: HubConfig, name: str, *, connect: bool = True, answers: dict[str, Identity] | None = None
) -> Iterator[Row]:
    """The findings of `check` for one system of a valid file.

    `answers` has the identities of the systems that were checked before, and gets this one's.
    """
    if reason := config.without_settings.get(name):
        nodes = ", ".join(config.systems[name].nodes)
        yield finding("warning", config.where("systems", name), name, f"It was not checked. On {nodes}: {reason}")
        return
    problems, seen = _system(config, name, connect, {} if answers is None else answers)
    for flow, text in seen:
        yield finding("ok", config.where(*keys_of(config, name, Problem(text, flow))), name, config.redact(text))
    for problem in problems:
        where = config.where(*keys_of(config, name, problem))
        advice = (each(config, problem) for each in (_table_advice, wildcards.advice, _rename_advice))
        message = config.redact(" ".join([problem.message, *advice]))
        yield finding("warning" if problem.warning else "error", where, name, message)
    if all(problem.warning for problem in problems):
        outcome = "passed its checks" if connect else "has valid settings; no connection was made"
        yield finding("ok", config.where("systems", name), name, f"{config.systems[name].type} {outcome}.")


def _table_advice(config: HubConfig, problem: Problem) -> str:
    """A derived entity has no table in any source, so the hub can create one only from the flow's own columns."""
    flow = problem.flow
    if flow is None or problem.key != "resource" or flow.create_table or not config.entities[flow.entity].sql:
        return ""
    columns = ", ".join(
        f'{json.dumps(name)} = "TYPE"' for name in flow.map.values() or definition_of(config, flow.entity).outputs
    )
    advice = f"To have the hub create the table, add create_table = {{ {columns} }} to the flow. {TYPE_NAMES}"
    return advice if holds_rows(config, flow) else ""


def _rename_advice(config: HubConfig, problem: Problem) -> str:
    """Only the hub's state has the renames, and a table that is created under the old name would continue the flow."""
    flow = problem.flow
    if flow is None or not (flow.inbound or flow.follow_renames) or not is_database(config, flow.system):
        return ""
    if problem.warning or not re.search(r"has no (table|column)", problem.message):
        return ""
    return (
        "If a migration has renamed it since the hub's first start, change nothing: `crdtsync hub plan` knows that. "
        "`crdtsync hub check --node DIR` knows the renames and the drops that the hub has followed."
    )


def finding(level: str, where: str, system: str, message: str) -> Row:
    return {"level": level, "where": where, "system": system, "message": " ".join(message.split())}


def _file(config: HubConfig) -> Iterator[Row]:
    if not config.flows:
        yield finding("warning", config.where(), "", "The file has no [[flows]], so the hub moves no data.")
    for _, where, message in members_with_subsets(config):
        yield finding("error", where, "", message)
    doubts = chain(without_listener(config), risks(config), one_way_filters(config), wildcards.left_out(config))
    for where, message in dict.fromkeys(doubts):
        yield finding("warning", where, "", message)
    for index, level in enumerate(config.hub.escalation):
        where = config.where("hub", "escalation", index, "secret")
        try:
            if not key_of(level.secret):
                yield finding("warning", where, "", "Without a `secret`, these notifications are not signed.")
        except ValueError as error:
            yield finding("error", where, "", str(error))
    known = {*config.systems, *(flow.name for flow in config.flows)}
    ignored = config.hub.unusual.ignore if config.hub.unusual else []
    for name in (name for name in ignored if name not in known):
        yield finding("warning", config.where("hub", "unusual", "ignore"), "", f"No system or flow is named {name!r}.")
    for key in ("tls_cert", "tls_key"):
        if (name := getattr(config.hub, key)) and not os.access(config.folder / name, os.R_OK):
            yield finding("error", config.where("hub", key), "", f"Cannot read {name}. Correct `{key}`.")


def _connected(connector: Connector) -> Iterator[Problem]:
    """A table that the hub will create is not missing, and what hinders the creation of several is said once."""
    modelled = {flow.resource for flow in connector.flows if flow.may_create_table and not flow.dry_run}
    coming = {resource for resource in modelled if connector.catalogue().table(resource) is None}
    said = set()
    for problem in connector.check():
        if problem.key == "resource" and problem.flow is not None and problem.flow.resource in coming:
            continue
        if problem.key != "table_like" or problem.message not in said:
            said.add(problem.message)
            yield _as_error_if_held(connector, problem)


def _as_error_if_held(connector: Connector, problem: Problem) -> Problem:
    """A connector only warns of a source's key without a unique index, since the file may allow it."""
    flow = problem.flow
    if flow is None or problem.key != "key" or not (problem.warning and connector.can("catalogue")):
        return problem
    table = (catalogue := connector.catalogue()).table(flow.resource)
    return replace(problem, warning=not (table and hold_for_shared_key(flow, table, catalogue)))


def _system(
    config: HubConfig, name: str, connect: bool, answers: dict[str, Identity]
) -> tuple[list[Problem], list[tuple[Flow, str]]]:
    """Its problems, and what else the check has seen."""
    system, found, seen = config.systems[name], [], []
    has_leases = config.hub.coordination != "majority"
    if len(set(system.nodes)) == 2 and system.quorum and not has_leases:
        message = (
            f"With two `nodes`, {system.nodes[1]} has no majority while {system.nodes[0]} is down, so {name} cannot "
            "fail over. List a third node as a witness (it needs no hub), or set `coordination`."
        )
        found.append(Problem(message, key="nodes", warning=True))
    if not (system.quorum or has_leases or len(set(system.nodes)) == 1):
        message = f"With quorum = false, both sides of a partition write to {name}, so deliveries can be doubled."
        found.append(Problem(f"{message} List three `nodes` instead.", key="quorum", warning=True))
    if config.flows and not config.flows_of(name):
        found.append(Problem("No flow uses this system.", warning=True))
    try:
        with (
            closing(connector_with_state(config, name, None)) as connector,
            one_look(connector.catalogue() if connect and connector.can("catalogue") else None),
        ):
            found += connector.validate()
            checks = chain(_connected(connector), id_problems(config, connector), related_tables(config, connector))
            for problem in (
                chain(checks, refused_blanks(connector), uncopied.problems(config, connector)) if connect else ()
            ):
                if problem not in found:
                    found.append(problem)
            seen = connector.seen_by_check()
            found += [Problem(text, warning=True) for text in foresee(config, None, connector)[1]] if connect else []
            found += foreign_key_problems(config, connector) if connect else []
            if connect and isinstance(connector, SqlServer) and any(flow.inbound for flow in connector.flows):
                found += connector.check_mark()
            found += connector.check_fence() if connect and has_leases else []
            if connect and (identity := identify(connector)) is not None:
                found += mix_ups.shared_tables(config, name, identity, answers)
                answers[name] = identity
    except Unavailable as error:
        found.append(Problem(str(error)))
    except Exception as error:
        found.append(Problem(f"The check failed with {type(error).__name__}: {error}"))
    return found, seen
