"""Which changes a flow with `deliver = "changes"` sends, and the whole records that it rebuilds for them."""

import base64
import random
from itertools import pairwise

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.mapping.large import RECORD_BYTES_MAX
from crdtsync.hub.operations import actions
from crdtsync.hub.stages.outbound.changes import dues, images
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import ChangeLog
from tests.hub.changes.support import HOOK, emit_page, hub_file, put_statuses, read_all, sent, statuses
from tests.hub.helpers import flow, ready, rows, system, until

PII_KEY = f'pii_key = "{base64.b64encode(bytes(32)).decode()}"'


def row(key, previous=None, **values):
    return Event("", {"id": key, **values}, previous=previous and {"id": previous})


def deletion(key, **labels):
    return Event("", {"id": key}, deleted=True, **labels)


def paused(running):
    actions.pause(running.pipeline.state, HOOK)
    until(lambda: running.workers()[f"out/{HOOK}"]["state"] == "paused")
    return running


def resumed(running, systems):
    read_all(running, systems)
    actions.resume(running.pipeline.state, HOOK)
    return sent(running, systems)


@pytest.mark.parametrize("fields", ["", 'tags = "union"\nstatus = "lww"\ntotal = "lww"'], ids=["settled", "expanded"])
def test_the_changes_of_one_page_arrive_one_by_one_with_whole_records(hub, systems, fields):
    running = ready(hub(hub_file(fields=fields)))
    emit_page(systems, row("A", status="new", total=5))
    read_all(running, systems)
    steps = ["paid", "packed", "new"]  # the page ends where it began
    emit_page(systems, *(row("A", status=status, total=5) for status in steps), row("B", status="new"), deletion("B"))
    states = [{"status": status, "total": 5} for status in ("new", *steps)]
    assert sent(running, systems) == [
        *(("A", before, after) for before, after in pairwise([None, *states])),
        ("B", None, {"status": "new"}),
        ("B", {"status": "new"}, None),
    ]
    writes = systems["hook"].writes
    assert [write.transition.kind for write in writes] == ["create", *["update"] * 3, "create", "delete"]
    assert writes[1].changed == {"status": "paid"} and writes[1].transition.system == "erp"
    assert len({write.id for write in writes}) == len(writes)
    assert all(one.version < other.version for one, other in pairwise(writes[:4]))


def test_a_row_that_one_transaction_deletes_and_inserts_is_updated(hub, systems):
    running = ready(hub(hub_file()))
    emit_page(systems, row("A", x=1), row("B", x=1))
    read_all(running, systems)
    reload = [deletion("A", transaction="7"), Event("", {"id": "A", "x": 2}, transaction="7")]
    emit_page(systems, *reload, deletion("B", transaction="8"), Event("", {"id": "B", "x": 2}, transaction="9"))
    assert sent(running, systems)[2:] == [("A", {"x": 1}, {"x": 2}), ("B", {"x": 1}, None), ("B", None, {"x": 2})]


def random_history(chance, length):
    """(events, what a flow has to send for them)."""
    table, events, expected = {}, [], []
    for number in range(length):
        key, other = chance.sample("ABCDEF", 2)
        before, choice = table.get(key), chance.random()
        if before is not None and choice < 0.1:
            events.append(deletion(key))
            expected.append((key, table.pop(key), None))
        elif before is not None and choice < 0.2 and other not in table:
            table[other] = table.pop(key)
            events.append(row(other, key, **before))
            expected += [(key, before, None), (other, None, before)]
        else:
            name = chance.choice("wxyz")
            value = chance.choice([number, [number], None if name in (before or ()) else ""])  # a new null is no edit
            table[key] = (before or {}) | {name: value}
            events.append(row(key, **table[key]))
            expected += [(key, before, table[key])] if table[key] != before else []
    return events, expected


def by_key(changes):
    return sorted(changes, key=lambda change: change[0])


@pytest.mark.parametrize("keys_max", [2, 1000])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))])
def test_a_backlog_is_rebuilt_exactly_while_the_records_go_on_changing(hub, systems, monkeypatch, seed, keys_max):
    monkeypatch.setattr(images, "KEYS_MAX", keys_max)
    monkeypatch.setattr(dues, "READ_MIN", 3)
    running, chance = paused(ready(hub(hub_file("batch_size = 3")))), random.Random(seed)
    events, expected = random_history(chance, 150)
    while events:
        if len(events) < 50:
            actions.resume(running.pipeline.state, HOOK)
        emit_page(systems, *(events.pop(0) for _ in range(min(chance.randint(1, 12), len(events)))))
        read_all(running, systems)
    assert by_key(resumed(running, systems)) == by_key(expected)


def test_a_long_backlog_is_read_twice_in_all(hub, systems, monkeypatch):
    running = paused(ready(hub(hub_file("batch_size = 5"))))
    for number in range(30):
        emit_page(systems, *(row(str(key), x=number, y=key) for key in range(20)))
        read_all(running, systems)
    reads, page = [], ChangeLog.page
    monkeypatch.setattr(ChangeLog, "page", lambda log, *where: reads.append(log) or page(log, *where))
    assert len(resumed(running, systems)) == 600
    assert reads.count(running.pipeline.change_log) == 2 * 30


def test_records_keep_their_own_values_through_a_swap_of_keys(hub, systems):
    running = ready(hub(hub_file()))
    emit_page(systems, row("1", name="lamp", x=0), row("2", name="desk", x=0))
    assert len(sent(running, systems)) == 2
    paused(running)
    emit_page(systems, row("1", name="lamp", x=1), row("2", name="desk", x=2), row("2", "1", name="lamp", x=1))
    lamp, desk = {"name": "lamp", "x": 1}, {"name": "desk", "x": 2}
    halfway = [("1", lamp | {"x": 0}, lamp), ("2", desk | {"x": 0}, desk), ("1", lamp, None), ("2", None, lamp)]
    assert resumed(running, systems)[2:] == halfway  # the desk has no key yet
    emit_page(systems, row("1", "2", name="desk", x=2))
    assert sent(running, systems)[6:] == [("1", None, desk)]
    paused(running)
    emit_page(systems, row("1", name="desk", x=3), row("1", "2", name="lamp", x=1), row("2", "1", name="desk", x=3))
    moved = desk | {"x": 3}
    assert resumed(running, systems)[7:] == [
        ("1", desk, moved),
        ("2", lamp, None),
        ("1", None, lamp),
        ("2", None, moved),
    ]


def test_a_withdrawn_record_is_deleted_once_and_created_when_it_returns(hub, systems):
    running = paused(ready(hub(hub_file(source="where = 'active'"))))
    shown = {"active": True, "x": 1}
    emit_page(systems, row("A", **shown), row("A", active=False, x=1))
    read_all(running, systems)
    running.node.map("item:A").update({"note": "unseen"})
    until(lambda: len(list(running.pipeline.change_log.changes("item"))) == 3)
    emit_page(systems, row("A", active=True, x=2), row("A", active=False, x=2), deletion("A"))
    back = {"active": True, "x": 2, "note": "unseen"}
    assert resumed(running, systems) == [("A", None, shown), ("A", shown, None), ("A", None, back), ("A", back, None)]


def test_each_movement_of_a_ledger_is_a_change_with_a_version_of_its_own(hub, systems):
    till = system("till") + flow("till", "in", 'key = "sku"\nmovements = { field = "stock", sign = -1 }')
    running = ready(hub(hub_file(fields='stock = "ledger"\nname = "lww"') + till))
    systems["erp"].put("K", stock=10, name="lamp")
    read_all(running, systems)
    systems["till"].log.extend(Event("", {"id": str(n), "sku": "K", "amount": n}, version=n) for n in (1, 2, 3))
    until(lambda: len(systems["hook"].writes) == 4)
    levels = [{"name": "lamp", "stock": level} for level in (10, 9, 7, 4)]
    assert sent(running, systems) == [("K", before, after) for before, after in pairwise([None, *levels])]
    assert all(one.version < other.version for one, other in pairwise(systems["hook"].writes))


def test_large_values_and_personal_data_are_whole_and_clear_in_both_records(hub, systems):
    fields = "email = { pii = true }\ntext = 'lww'"
    running = paused(ready(hub(hub_file("pii = true", hub=PII_KEY, fields=fields))))
    first = {"email": "ada@example.org", "text": "a" * RECORD_BYTES_MAX}
    states = [first, first | {"email": "ada@example.com"}, {"email": "ada@example.com", "text": "b" * RECORD_BYTES_MAX}]
    emit_page(systems, *(row("A", **values) for values in states))
    assert resumed(running, systems) == [("A", before, after) for before, after in pairwise([None, *states])]


def test_personal_data_is_withheld_from_both_records(hub, systems):
    running = ready(hub(hub_file(hub=PII_KEY, fields="email = { pii = true }\nx = 'lww'")))
    emit_page(systems, row("A", email="a@b.c", x=1), row("A", email="d@e.f", x=1), row("A", email="d@e.f", x=2))
    assert sent(running, systems) == [("A", None, {"x": 1}), ("A", {"x": 1}, {"x": 2})]


def test_a_forgotten_record_leaves_no_dead_letter_and_only_its_erasure_is_sent(hub, systems):
    running = ready(hub(hub_file("pii = true", hub=PII_KEY, fields="email = { pii = true }")))
    store, hook = running.pipeline.state, systems["hook"]
    hook.answer = lambda write: Result("rejected", f"No {write.data.get('email')}")
    emit_page(systems, row("A", email="ada@example.org"))
    until(lambda: rows(running, state.DEAD_LETTERS))
    assert [letter["reason"] for letter in rows(running, state.DEAD_LETTERS)] == ["No ***"]
    hook.down, hook.answer = True, lambda write: None
    emit_page(systems, row("A", email="ada@example.com"), row("B", "A", email="ada@example.com"))
    until(lambda: running.workers()[f"out/{HOOK}"]["failures"])
    read_all(running, systems)
    assert [place["status"] for place in actions.forget(store, "item", "B", wait=0)][1] == "pending"
    until(lambda: not rows(running, state.DEAD_LETTERS) and "item:B" not in store.bucket)
    hook.down = False
    assert [place["status"] for place in actions.forget(store, "item", "B")][:2] == ["erased", "erased"]
    assert sent(running, systems) == [("A", None, None), *[("B", None, None)] * 2]  # once for each `forget`
    assert all(write.erase for write in hook.writes)


def shout(data, record):
    return None if record["state"] == "draft" else {"STATE": data["status"].upper()}


def test_map_where_and_transform_apply_to_both_records(hub, systems):
    keys = f"map = {{ state = 'status' }}\nwhere = 'total > `10`'\ntransform = '{__name__}:shout'"
    running = ready(hub(hub_file(keys)))
    steps = [("draft", 20), ("new", 20), ("new", 30), ("paid", 30), ("paid", 5), ("sent", 5), ("sent", 50)]
    emit_page(systems, *(row("A", state=name, total=total) for name, total in steps))
    new, paid, shipped = ({"STATE": name} for name in ("NEW", "PAID", "SENT"))
    assert sent(running, systems) == [("A", None, new), ("A", new, paid), ("A", paid, None), ("A", None, shipped)]


def test_when_selects_a_transition_and_a_new_key_is_none(hub, systems):
    running = ready(hub(hub_file("""when = "old.status != 'paid' && new.status == 'paid'" """)))
    put_statuses(systems, "A", "new", "paid", "packed", "paid")
    emit_page(systems, row("A", status="paid", x=1), row("B", "A", status="paid", x=1), deletion("B"))
    paid = {"status": "paid"}
    assert sent(running, systems) == [("A", {"status": "new"}, paid), ("A", {"status": "packed"}, paid)]


@pytest.mark.long
def test_when_sees_the_key_as_the_message_has_it(hub, systems):
    running = ready(hub(hub_file("""when = "new.id == 'B'" """)))
    put_statuses(systems, "A", "new")
    put_statuses(systems, "B", "new")
    assert sent(running, systems) == [("B", None, {"status": "new"})]


def test_a_condition_that_fails_makes_a_dead_letter_and_the_flow_goes_on(hub, systems):
    running = ready(hub(hub_file("when = 'length(new.status) > `0`'")))
    put_statuses(systems, "A", 7, "paid")
    sent(running, systems)
    assert statuses(systems, "A") == ["paid"]
    assert [letter["reason"][:30] for letter in rows(running, state.DEAD_LETTERS)] == ["`when` of the flow failed with"]


@pytest.mark.parametrize(("key", "kinds"), [("creates", ["update", "delete"]), ("deletes", ["create", "update"])])
def test_creations_or_deletions_can_be_left_out(hub, systems, key, kinds):
    running = ready(hub(hub_file(f"{key} = false")))
    emit_page(systems, row("A", x=1), row("A", x=2), deletion("A"))
    sent(running, systems)
    assert [write.transition.kind for write in systems["hook"].writes] == kinds


CHANGES = 'deliver = "changes"'
LOG, REDIS = 'type = "tests.hub.fakes:Log"', 'type = "redis"\nurl = "redis://127.0.0.1"'


@pytest.mark.parametrize(
    ("settings", "keys", "message"),
    [
        (LOG, f'direction = "both"\n{CHANGES}', 'direction = "out"'),
        (LOG, 'direction = "out"\nwhen = "new.x"', '`when` needs deliver = "changes"'),
        (LOG, 'direction = "out"\nsince = "2h"', '`since` needs deliver = "changes"'),
        (LOG, f'direction = "out"\n{CHANGES}\nwhen = "status"', "Write a field as new.status"),
        (LOG, f'direction = "out"\n{CHANGES}\nwhen = "new.x =="', "not a JMESPath expression"),
        *(
            (LOG, f'direction = "out"\n{CHANGES}\nsince = "{since}"', "a past time with an offset")
            for since in ("yesterday", "2020-01-31T09:30:00", "2999-01-01T00:00:00Z", "1700000000", "-2h", "inf")
        ),
        (REDIS, f'direction = "out"\nmode = "write-through"\n{CHANGES}', 'Set mode = "stream"'),
        (REDIS, 'direction = "out"\nmode = "stream"\nresource = "s"\nformat = "debezium"', "describes a change"),
        ('type = "sqlite"\npath = "a.db"', f'direction = "out"\n{CHANGES}', "deliver every change to sqlite"),
    ],
)
def test_a_setting_that_cannot_work_is_refused_with_its_line(settings, keys, message):
    text = f'[entities.item]\n[systems.to]\n{settings}\n[[flows]]\nsystem = "to"\nentity = "item"\n{keys}'
    with pytest.raises(ConfigError) as error:
        parse(text)
    assert error.value.message.startswith(f"hub.toml:{len(text.splitlines())}: ") and message in error.value.message
