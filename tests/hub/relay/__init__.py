"""Tests of what an invited site gets, and of what the office takes from it."""
