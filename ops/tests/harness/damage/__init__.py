"""Damaged files on real nodes."""
