"""The files of docs/guide/web-services.md work as the page says."""

import re
import subprocess
import sys
import textwrap

import pytest

from tests.test_docs import ROOT, fenced

pytestmark = pytest.mark.long

BLOCKS = fenced((ROOT / "docs/guide/web-services.md").read_text(), "python")


def run(folder, *arguments):
    done = subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def project(tmp_path):
    """Return a new Django project, with each block appended to the files that its first line names."""
    run(tmp_path, "-m", "django", "startproject", "shop", ".")
    for block in BLOCKS:
        for name in re.findall(r"shop/\w+\.py", block.partition("\n")[0]):
            with (tmp_path / name).open("a") as file:
                file.write(block)
    return tmp_path


def test_the_django_site(project):
    code = """
        import asyncio, httpx

        async def main():
            from shop.asgi import application  # inside the event loop, as in uvicorn
            transport = httpx.ASGITransport(application)
            async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as browser:
                print((await browser.get("/visit")).text, end="")
                statuses = [(await browser.get("/search")).status_code for _ in range(41)]  # a new minute may begin
                assert statuses[:20] == [200] * 20 and 429 in statuses

        asyncio.run(main())
    """
    assert run(project, "-c", textwrap.dedent(code)) == "visit 1\n"
    command = 'from django.core.cache import cache; print(cache.get("visits"))'
    assert run(project, "manage.py", "shell", "-v", "0", "-c", command) == "1\n"


def test_the_fastapi_service(tmp_path):
    (service,) = (block for block in BLOCKS if block.startswith("# shop.py"))
    visit = "from fastapi.testclient import TestClient\nwith TestClient(app) as it: print(it.get('/visit').text)"
    assert run(tmp_path, "-c", service + visit) == '{"visit":1}\n'
