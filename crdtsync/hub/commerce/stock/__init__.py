"""The movements that orders post, and the levels that shops are given."""
