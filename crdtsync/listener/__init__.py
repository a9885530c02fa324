"""What the HTTP servers of the console and of the hub share: the listener, and the codings of request bodies."""
