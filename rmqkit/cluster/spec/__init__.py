"""Cluster specifications, and the broker.conf and Compose files derived from them. This package does no I/O."""
