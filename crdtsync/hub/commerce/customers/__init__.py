"""Which record a customer is, across shops and databases."""
