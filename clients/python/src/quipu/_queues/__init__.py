"""Queues and their handlers."""
