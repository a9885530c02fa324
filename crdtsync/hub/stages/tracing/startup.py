"""Turns tracing on for a hub, if its file asks for it."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from crdtsync.errors import ConfigError
from crdtsync.hub.config.tracing import destination
from crdtsync.hub.spec import HubConfig

if TYPE_CHECKING:
    from crdtsync.hub.stages.tracing.inbound import InboundSpans

log = logging.getLogger("crdtsync.hub")


def spans_for(config: HubConfig, node: str) -> InboundSpans | None:
    """None if tracing is off.  The caller opens and closes its tracer.  Raises ConfigError."""
    settings = config.hub.tracing
    try:
        if settings is None or (found := destination(settings)) is None:
            return None
        from crdtsync.hub.stages.tracing.inbound import InboundSpans
        from crdtsync.hub.stages.tracing.tracer import Tracer

        tracer = Tracer(found, settings.ratio, node)
    except (ValueError, OSError) as error:
        place = config.where("hub", "tracing")
        raise ConfigError(f"{place}: Cannot start tracing: {error}", hint="Check the OTEL_* variables.") from None
    log.info("Traces go to %s", found.url)
    return InboundSpans(tracer)


def check_tracing(config: HubConfig, node: str) -> None:
    """Raise the ConfigError that `replace_spans` would."""
    if (spans := replace_spans(None, config, node)) is not None:
        spans.tracer.close()


def replace_spans(old: InboundSpans | None, config: HubConfig, node: str) -> InboundSpans | None:
    """Return those of a reloaded file, with their tracer open, and close the old one."""
    if (new := spans_for(config, node)) is not None:
        new.tracer.open()
    if old is not None:
        old.tracer.close()
    return new
