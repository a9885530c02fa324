"""Cases in which the hub could lose or double data, on the virtual clock."""
