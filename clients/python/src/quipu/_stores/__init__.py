"""Streams, aggregates and snapshots."""
