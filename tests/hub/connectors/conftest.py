from tests.hub.contract import relayed  # noqa: F401
