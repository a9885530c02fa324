"""The plan, write and confirm stages: bring a system up to date."""
