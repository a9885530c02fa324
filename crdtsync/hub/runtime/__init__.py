"""What runs the stages: threads, roles and statistics."""
