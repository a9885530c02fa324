"""What the hub has put into outside systems, and the decisions that have to outlast a change of its file."""
