"""What the hub destroys in an outside system, it keeps, and `hub undo` puts it back."""
