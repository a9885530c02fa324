"""Two sites create a row under one key, or with one unique value, before either has the other's."""
