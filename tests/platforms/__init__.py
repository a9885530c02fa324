"""What can be checked of macOS and Windows on Linux."""
