"""Keeps sessions with Flask-Session at two sites. Arguments: their URLs."""

import sys

import flask
import redis
from flask_session import Session

from tests.system.integration.waiting import until


def create_app(url):
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.from_url(url))
    Session(app)

    @app.post("/")
    def visit():
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    @app.delete("/")
    def log_out():
        flask.session.clear()
        return ""

    return app


here, there = (create_app(url).test_client() for url in sys.argv[1:])
stores = [redis.from_url(url) for url in sys.argv[1:]]
assert [here.post("/").text for _ in range(2)] == ["1", "2"]
(key,) = stores[0].keys("session:*")
until(lambda: stores[1].get(key) == stores[0].get(key), 60)
assert stores[1].ttl(key) > 86_400
there.set_cookie("session", here.get_cookie("session").value)
assert there.post("/").text == "3"
there.delete("/")
until(lambda: not stores[0].exists(key), 60)
print("done")
