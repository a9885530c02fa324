"""What the stages share: the pages that they hand on, the unit of work with its lock, and their signals."""
