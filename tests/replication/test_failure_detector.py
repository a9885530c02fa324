"""The failure detector: suspicion grows with silence, and local stalls do not count as a peer's silence."""

from __future__ import annotations

from crdtsync.replication.links.failure_detector import FailureDetector, Lateness


def beating(beats: int, interval: float = 1.0) -> tuple[FailureDetector, float]:
    detector, now = FailureDetector(interval, 0.0), 0.0
    for _ in range(beats):
        now += interval
        detector.heartbeat(now)
    return detector, now


def test_phi_grows_monotonically_during_silence() -> None:
    detector, now = beating(20)
    phis = [detector.phi(now + step / 10) for step in range(200)]
    assert phis == sorted(phis)
    assert phis[5] < 1 < 8 < phis[-1]


def test_punctual_heartbeat_raises_no_suspicion() -> None:
    detector, now = beating(20)
    assert detector.phi(now + 1.0) < 1


def test_any_message_counts_as_a_sign_of_life() -> None:
    detector, now = beating(20)
    detector.heard(now + 9.0)
    assert detector.phi(now + 9.5) < 1 < 8 < detector.phi(now + 30.0)


def test_an_irregular_peer_is_given_more_time() -> None:
    regular, now = beating(50)
    irregular, later = FailureDetector(1.0, 0.0), 0.0
    for beat in range(50):
        later += 0.2 if beat % 2 else 4.0
        irregular.heartbeat(later)
    assert irregular.phi(later + 6.0) < regular.phi(now + 6.0)


def test_extreme_silence_does_not_overflow() -> None:
    detector, now = beating(3)
    assert detector.phi(now + 1e9) > 100
    assert detector.phi(now - 1e9) >= 0.0


def test_local_stall_is_subtracted_from_silence_and_decays() -> None:
    detector, now = beating(20)
    lateness = Lateness()
    lateness.ran(now, now + 10.0)  # the event loop stalled for ten seconds
    woken = now + 10.0
    assert detector.phi(woken) > 8 > detector.phi(woken, lateness.current(woken))
    assert lateness.current(woken + 10.0) == 5.0
    assert lateness.worst == 10.0


def test_long_suspend_does_not_delay_suspicion_of_a_peer_heard_since() -> None:
    """Otherwise a dead link would appear alive for more than a minute."""
    detector, now = beating(20)
    lateness, woken = Lateness(), now + 10_000.0
    lateness.ran(now, woken)
    assert detector.phi(woken, lateness.since(detector.last, woken)) < 8
    detector.heard(woken)
    later = woken + 15.0
    assert detector.phi(later, lateness.since(detector.last, later)) > 8


def test_second_stall_does_not_count_as_silence_either() -> None:
    detector, now = beating(20)
    lateness = Lateness()
    lateness.ran(now, now + 60.0)
    detector.heard(now + 60.0)
    lateness.ran(now + 60.0, now + 75.0)
    assert detector.phi(now + 75.0, lateness.since(detector.last, now + 75.0)) < 8


def test_ordinary_scheduling_is_not_lateness() -> None:
    lateness = Lateness()
    lateness.ran(1.0, 1.01)
    lateness.ran(None, 99.0)
    assert lateness.current(2.0) == 0.0


def test_short_stall_does_not_hide_a_longer_one() -> None:
    lateness = Lateness()
    lateness.ran(0.0, 8.0)
    lateness.ran(8.0, 8.5)
    assert lateness.current(8.5) > 7.0
