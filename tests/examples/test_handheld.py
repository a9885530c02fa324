"""examples/handheld.py: counts made offline, across a restart and past the lease, reach the server once."""

from examples import handheld


def test_it_runs_as_a_script(capsys):
    handheld.main()
    assert capsys.readouterr().out.splitlines() == [
        "start of the shift: online, 0 to send, 9 products",
        "after a new battery: offline, 4 to send, 9 products",
        "end of the shift: offline, 8 to send, 9 products",
        "back upstairs: online, 0 to send, 8 products",
        "stock on the server: [8, 18, 28, 38, 48, 58, 68, 78]",
    ]
