"""A client's session stays short, however many incarnations it has written to."""

import pytest

import crdtsync
from crdtsync.client.core.session import SURPLUS_MAX, Session
from crdtsync.clocks.tokens import make_token, open_token


@pytest.mark.long
@pytest.mark.parametrize("mode", ["writes", "reads"])
def test_the_session_does_not_keep_retired_actors(mode):
    with crdtsync.open(None, retire_after=0) as node, crdtsync.serve(node) as server:
        store = node.local.store
        store.identity.publish(7)
        with crdtsync.connect(server.address, session=mode) as client:
            for number in range(1, 41):
                store.identity.new_actor()
                client.gcounter("hits").increment()
                store.retirements.seal("default", store.retirements.propose("default", node.clock()))
                assert client.gcounter("hits").value == number
            assert len(open_token(client.session())[1]["default"]) <= SURPLUS_MAX + 3


def test_a_token_does_not_replace_what_arrived_after_its_call_began():
    session = Session("writes")
    session.note(make_token(7, {"b": dict.fromkeys(range(1, 30), 1)}))
    version = session.version
    session.note(make_token(7, {"b": {30: 1}}))
    session.note(make_token(7, {"b": {31: 1}}), implies=version)
    assert open_token(session.token()[0])[1]["b"].keys() == set(range(1, 32))
