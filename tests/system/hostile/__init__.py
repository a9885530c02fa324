"""Bad input of every kind must raise a typed error, increment a named counter and leave the state unchanged."""
