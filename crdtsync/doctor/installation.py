"""Checks the installed package: its kernels, and the optional packages that the settings need."""

from __future__ import annotations

import platform
from collections.abc import Iterator
from importlib.util import find_spec

from crdtsync.daemon.settings.service import ServiceSettings
from crdtsync.doctor.findings import ERROR, OK, Finding
from crdtsync.support.extras import install_advice
from crdtsync.version import __version__

OTHER_EXTENSIONS = ("crdtsync.hub._native", "crdtsync.redis._native")  # that setup.py builds with the kernels
HTTP_MODULES = ("prometheus_client", "starlette", "uvicorn")
SERVER_MODULES = (*HTTP_MODULES, "grpc_health", "grpc_reflection")


def check_installation(service: ServiceSettings | None) -> Iterator[Finding]:
    """Yield findings about this installation. `service` is None if there are no settings to check it against."""
    yield _check_kernels()
    needs_http = [name for name in ("http", "metrics") if service is not None and getattr(service, name)]
    if needs_http and (missing := _missing(HTTP_MODULES)):
        message = f"The setting {needs_http[0]} needs {', '.join(missing)}, which cannot be imported."
        yield Finding(ERROR, "extras", message, install_advice("server"))
    elif _missing(SERVER_MODULES):
        message = "Optional, and not installed: crdtsync[server] for HTTP, metrics and gRPC health checks."
        yield Finding(OK, "extras", message)
    else:
        yield Finding(OK, "extras", "The extra server is installed.")


def _check_kernels() -> Finding:
    installed = f"crdtsync {__version__} on Python {platform.python_version()}"
    if missing := _missing(OTHER_EXTENSIONS):
        message = f"{installed} lacks the compiled {' and '.join(missing)}."
        return Finding(ERROR, "kernels", message, "Reinstall crdtsync, or in a checkout run `make env`.")
    return Finding(OK, "kernels", f"{installed}, with compiled kernels.")


def _missing(modules: tuple[str, ...]) -> list[str]:
    return [module for module in modules if find_spec(module) is None]
