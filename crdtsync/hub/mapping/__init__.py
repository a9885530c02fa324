"""The map stage: turns a system's data into an entity's fields."""
