"""Sagas: their definitions, instances and steps."""
