"""Tests of `crdtsync doctor`."""
