"""Holds the locks of jobs, and runs their handlers. Queues and flows are its sources."""
