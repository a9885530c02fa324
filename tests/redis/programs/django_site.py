"""Uses Django's own Redis cache and its cached sessions at two sites. Arguments: their URLs, of one database."""

import sys

import django
from django.conf import settings
from django.http import HttpResponse
from django.urls import path

from tests.system.integration.waiting import until

BACKEND = "django.core.cache.backends.redis.RedisCache"
HERE, THERE = sys.argv[1:]
settings.configure(
    SECRET_KEY="test", ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": HERE}, "there": {"BACKEND": BACKEND, "LOCATION": THERE}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
)  # fmt: skip
django.setup()


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(request.session["visits"])


def log_out(request):
    request.session.flush()
    return HttpResponse()


urlpatterns = [path("", visit), path("out", log_out)]


def use_cache(cache, there):
    cache.set("page", {"title": "Lamp", "data": b"\0\xff"}, 300)
    assert cache.get("page") == {"title": "Lamp", "data": b"\0\xff"}
    assert (cache.add("page", 1), cache.add("new", 1), cache.get_or_set("lazy", lambda: 2)) == (False, True, 2)
    cache.set_many({"a": 1, "b": "two"}, 300)
    assert cache.get_many(["a", "b", "c"]) == {"a": 1, "b": "two"}
    assert (cache.incr("a", 5), cache.decr("a"), cache.get("a")) == (6, 5, 5)
    assert (cache.touch("a", 500), cache.touch("a", None), cache.touch("c")) == (True, True, False)
    until(lambda: there.get("a") == 5, 60)
    there.incr("a")
    until(lambda: cache.get("a") == 6, 60)
    assert cache.incr_version("b") == 2 and cache.get("b", version=2) == "two"
    cache.delete_many(["new", "lazy"])
    assert (cache.delete("page"), cache.has_key("page"), cache.has_key("new")) == (True, False, False)
    cache.set("brief", 1, 1)
    until(lambda: cache.get("brief") is None, 60)
    cache.clear()
    until(lambda: there.get("a") is None, 60)


def use_sessions(there):
    from django.contrib.sessions.backends.cache import KEY_PREFIX
    from django.test import Client, override_settings

    browser = Client()
    assert [browser.get("/").content for _ in range(2)] == [b"1", b"2"]
    key = KEY_PREFIX + browser.cookies["sessionid"].value
    until(lambda: there.get(key) == {"visits": 2}, 60)
    with override_settings(SESSION_CACHE_ALIAS="there"):
        assert browser.get("/").content == b"3"
        browser.get("/out")
    assert there.get(key) is None


if __name__ == "__main__":
    from django.core.cache import caches

    use_cache(caches["default"], caches["there"])
    use_sessions(caches["there"])
    print("done")
