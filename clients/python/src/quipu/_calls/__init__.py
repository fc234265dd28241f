"""Requests to a cluster, in a blocking and an async form."""
