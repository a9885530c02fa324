"""The store's side of the change feed: changed objects, their writers and the deletion log."""
