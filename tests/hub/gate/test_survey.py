"""The survey notes every row that a target has before the hub's first write."""

import pytest

from crdtsync.hub.connector import Event, Page, Unavailable
from crdtsync.hub.records.claims import UNSURVEYED, Claims, Survey
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.stages.gate import survey
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.scripted import deletion, row, system

KEYS = [f"{number:02}" for number in range(25)]


class Target:
    def __init__(self, stages, scripts, keys=""):
        stages.start("[entities.item]" + system("shop", "Tables") + flow("shop", "out", keys))
        self.route, self.shop = stages.routes["shop.item"], scripts["shop"]
        self.claims, self.connector = (
            Claims(stages.store, self.route.flow),
            connect(stages.config, "shop", stages.store),
        )
        self.own = []
        self.surveyor = survey.Surveyor(stages.store, self.route, self.own.extend, can_list=True)
        for key in KEYS:
            self.shop.add_row(key)

    def advance(self):
        self.surveyor.advance(lambda: self.connector)
        return self.surveyor.is_done

    def claimed(self):
        return [key for key, _ in self.claims.items()]


def test_a_survey_in_steps_notes_all_rows_and_forgets_those_of_an_earlier_table(stages, scripts, monkeypatch):
    monkeypatch.setattr(survey, "STEP_SECONDS", -1)
    target, began = Target(stages, scripts), clock.time()
    target.claims.note_foreign(["earlier"])
    assert [target.advance() for _ in range(4)] == [False, False, False, True]
    assert (target.claimed(), target.shop.calls_of("scan")) == (KEYS, [0, 10, 20])
    assert target.claims.survey().time >= began


def test_the_rows_of_a_former_two_way_table_are_listed_once_as_the_hubs(stages, scripts):
    target = Target(stages, scripts)
    target.claims.store_survey(Survey(is_done=True, fingerprint=UNSURVEYED, has_unlisted_rows=True))
    target.claims.spare(["spared"])
    assert not target.surveyor.is_done
    assert [target.advance(), target.advance()] == [True, True]
    assert (target.own, target.claimed(), target.claims.survey().fingerprint) == (KEYS, ["spared"], UNSURVEYED)


def test_a_survey_is_not_repeated_since_it_would_take_the_hubs_rows_for_foreign(stages, scripts):
    target = Target(stages, scripts)
    target.advance()
    target.shop.add_row("written")
    target.advance()
    assert target.claimed() == KEYS


def test_only_rows_that_exist_and_have_a_key_are_claimed(stages, scripts):
    target = Target(stages, scripts)
    events = [deletion("1"), Event("", {"id": "2"}, error="Unreadable."), Event("", {"id": "x\0"}), row("3")]
    target.connector.scan = lambda *_: iter([Page(events)])
    assert (target.advance(), target.claimed()) == (True, ["3"])


@pytest.mark.parametrize(("keys", "cause"), [("", "first copy"), ('existing = "overwrite"', "changed file")])
def test_a_target_that_cannot_be_listed_waits_if_its_rows_would_need_a_question(stages, scripts, keys, cause):
    target = Target(stages, scripts, keys)
    target.claims.store_survey(Survey(cause=cause))
    target.shop.down = True
    with pytest.raises(Unavailable):
        target.advance()
    target.surveyor.note_delivered()
    assert target.claims.survey() == Survey(cause=cause)
    target.shop.down = False
    assert (target.advance(), target.claims.survey().cause, target.claimed()) == (True, cause, KEYS)


def test_a_target_that_may_be_closed_to_reading_is_told_how_to_do_without(stages, scripts):
    target = Target(stages, scripts, "verify = false")
    target.shop.down = True
    with pytest.raises(Unavailable, match='set `existing = "overwrite"`'):
        target.advance()


def test_any_other_target_that_cannot_be_listed_counts_as_unsurveyed_until_its_first_copy_ends(stages, scripts):
    target = Target(stages, scripts, 'existing = "overwrite"')
    target.shop.down = True
    assert (target.advance(), target.claims.survey().fingerprint) == (True, UNSURVEYED)
    target.surveyor.note_delivered()
    assert target.claims.survey().fingerprint == target.route.fingerprint
