"""Static files: the console's, and those of the application in the `http_app` folder. They need no login."""

from __future__ import annotations

import os
import stat
from functools import cache
from pathlib import Path

from starlette.datastructures import Headers
from starlette.responses import FileResponse, RedirectResponse, Response

from crdtsync.errors import ConfigError
from crdtsync.listener.asgi import Message
from crdtsync.support.threads import run_in_thread
from crdtsync.web.failures import not_found

CONSOLE = Path(__file__).parent / "console"
APP_PATH = "/app"
# Other files are not served, so that a key or a settings file in the folder stays private.
MEDIA_TYPES = {
    ".avif": "image/avif",
    ".css": "text/css",
    ".gif": "image/gif",
    ".html": "text/html",
    ".ico": "image/x-icon",
    ".jpeg": "image/jpeg",
    ".jpg": "image/jpeg",
    ".js": "text/javascript",
    ".json": "application/json",
    ".map": "application/json",
    ".mjs": "text/javascript",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".ttf": "font/ttf",
    ".wasm": "application/wasm",
    ".webmanifest": "application/manifest+json",
    ".webp": "image/webp",
    ".woff": "font/woff",
    ".woff2": "font/woff2",
}


async def console_file(scope: Message) -> Response:
    """Return a file of the console. Raises HttpError."""
    name = "index.html" if scope["path"] == "/" else scope["path"].removeprefix("/console/")
    if scope["method"] not in ("GET", "HEAD") or name not in _console_files():
        raise not_found("There is no such page.", "The console is at /, and the API under /api/v1/.")
    file = CONSOLE / name
    return Response(await run_in_thread(file.read_bytes), media_type=MEDIA_TYPES[file.suffix])


@cache
def _console_files() -> set[str]:
    return {file.relative_to(CONSOLE).as_posix() for file in CONSOLE.rglob("*") if file.suffix in MEDIA_TYPES}


class AppFolder:
    """Serves a folder under APP_PATH. Its files may change while the server runs. Raises ConfigError."""

    def __init__(self, folder: str) -> None:
        self._folder = Path(folder).absolute()
        if not os.path.isfile(self._folder / "index.html"):
            raise ConfigError(
                f"http_app is {folder!r}, which is not a folder with an index.html.",
                hint="Name the folder that the application's build writes, such as dist.",
            )

    def covers(self, path: str) -> bool:
        """Return whether a request's path belongs to the application."""
        return path == APP_PATH or path.startswith(APP_PATH + "/")

    async def file(self, scope: Message) -> Response:
        """Return the response to a request that it covers. Raises HttpError."""
        if scope["path"] == APP_PATH:  # relative URLs and the service worker's scope need the slash
            query = scope["query_string"].decode("latin-1")
            return RedirectResponse(f"{APP_PATH}/?{query}" if query else f"{APP_PATH}/")
        name = scope["path"].removeprefix(APP_PATH + "/")
        if not name or name.endswith("/"):
            name += "index.html"
        found = await run_in_thread(self._find, name) if scope["method"] in ("GET", "HEAD") else None
        if found is None:
            raise not_found("The application has no such file.", "Only the file types of web pages are served.")
        path, status = found
        response = FileResponse(path, media_type=MEDIA_TYPES[path.suffix], stat_result=status)
        if Headers(scope=scope).get("if-none-match") == response.headers["etag"]:
            return Response(status_code=304, headers={"ETag": response.headers["etag"]})
        return response

    def _find(self, name: str) -> tuple[Path, os.stat_result] | None:
        try:
            folder = self._folder.resolve()  # each time, since a deployment may switch a symbolic link
            path = (folder / name).resolve()
            parts, status = path.relative_to(folder).parts, path.stat()
        except (OSError, ValueError, RuntimeError):  # also: outside the folder, a NUL, a loop of links
            return None
        if path.suffix not in MEDIA_TYPES or any(part.startswith(".") for part in (*parts, *name.split("/"))):
            return None
        return (path, status) if stat.S_ISREG(status.st_mode) and os.access(path, os.R_OK) else None
