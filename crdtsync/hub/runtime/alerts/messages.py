"""Writes the text of notifications.  It has no personal data, since `hub forget` cannot erase a message once sent."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from crdtsync.hub.connectors.messengers import Message
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.masking import without_rows
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.logs.alerts import Cause
from crdtsync.hub.tasks.lifecycle.alerts import FAILING, Alert, Failure

LINES_MAX = 5
NAMES_MAX = 3
LINE_LENGTH_MAX = 600
WITHHELD = "The details may have personal data, so only `crdtsync hub status` shows them."


def outward_lines(config: HubConfig, alerts: Sequence[Alert]) -> list[str]:
    """Return the texts of one cause, without secrets.  Of a system with personal data, only `outward` is quoted."""
    first = alerts[0]
    systems = [first.system] if first.system in config.systems else config.systems
    if first.kind.quotes and not all(each.outward for each in alerts) and any(map(config.has_personal_data, systems)):
        flows = listed(list(dict.fromkeys(alert.flow for alert in alerts if alert.flow)), NAMES_MAX)
        return [f"{flows}: {WITHHELD}" if flows else WITHHELD]
    texts = [alert.outward or alert.text.removesuffix(alert.remedy) for alert in alerts]
    texts = [without_rows(config.redact(text)).strip()[:LINE_LENGTH_MAX] for text in texts]
    return _shortened(_by_error(texts) if first.kind is FAILING else texts)


def _by_error(texts: list[str]) -> list[str]:
    """Return one line for each error, which begins with the flows and tasks that have it."""
    by_error = grouped(map(Failure.of, texts), lambda failure: failure.error)
    names = {error: listed([failure.name for failure in some], NAMES_MAX) for error, some in by_error.items()}
    return [f"{name}: {error}" if error else name for error, name in names.items()]


def message_about(causes: Sequence[Cause], receiver: str, node: str, given_up: int) -> Message:
    """Build the message for the result of `Causes.due`.  Its title quotes nothing but the name of a system."""
    first = min(causes, key=lambda cause: cause.alert.level != "problem")
    systems = {cause.alert.system for cause in causes} - {""}
    title = f"{systems.pop() if len(systems) == 1 else 'hub'}: {first.alert.kind.title}"
    lines = _shortened([line for cause in causes for line in cause.lines])
    began, closing = _shown(min(cause.began for cause in causes)), []
    if first.ended is None:
        closing += ["More fails than at first."] if first.widened else []
        closing += [*dict.fromkeys(cause.alert.remedy for cause in causes), f"Since {began}."][-LINES_MAX:]
    else:
        closing.append(f"It lasted from {began} to {_shown(max(cause.ended or 0 for cause in causes))}.")
        closing += [] if receiver in first.sent else ["The message about its beginning could not be delivered."]
    closing += [f"Earlier alerts that could not be delivered: {given_up:,}."] if given_up else []
    closing.append(f"Sent by the crdtsync hub on {node}.")
    if first.ended is None:
        return Message(first.alert.level, f"[{first.alert.level}] {title}", lines, closing)
    return Message("ended", f"[ended] {title}", [f"It was: {line}" for line in lines[:1]] + lines[1:], closing)


def _shortened(lines: list[str]) -> list[str]:
    lines = list(dict.fromkeys(lines))
    return lines if len(lines) <= LINES_MAX else [*lines[: LINES_MAX - 1], "The status has more of these."]


def _shown(time: float) -> str:
    return datetime.fromtimestamp(time, UTC).strftime("%Y-%m-%d %H:%M UTC")
