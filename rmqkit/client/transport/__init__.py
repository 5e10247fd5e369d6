"""Connections to NameServers and brokers. Every call has a deadline."""
