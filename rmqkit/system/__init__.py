"""Processes and signals on Linux, macOS and Windows. Import nothing here: the guard must start quickly."""
