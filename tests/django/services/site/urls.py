from django.core.cache import cache
from django.http import JsonResponse
from django.urls import path

from tests.django.services import HOUR, LIMIT


def answer(value):
    return JsonResponse(value, safe=False)


def count(key):
    cache.add(key, 0, HOUR)
    return cache.incr(key)


def login(request, user):
    request.session.cycle_key()
    request.session["user"] = user
    return answer(user)


urlpatterns = [
    path("login/<user>", login),
    path("user", lambda request: answer(request.session.get("user"))),
    path("hit/<id>", lambda request, id: answer(count("hits"))),
    path("limited/<key>", lambda request, key: answer(count(key) <= LIMIT)),
    path("count/<key>", lambda request, key: answer(cache.get(key, 0))),
]
