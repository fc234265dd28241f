"""Typed events, their envelopes, and how they are published and read."""
