from tests.hub.scripted import scripts, stages  # noqa: F401
