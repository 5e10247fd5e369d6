"""Save and read the results of a run: its history, logs, status samples and store files. Locate lost messages."""
