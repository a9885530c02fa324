"""Small helpers of the store that know nothing about rows."""
