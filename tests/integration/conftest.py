"""Integration tests use processes, sockets and timeouts, but neither brokers nor Docker."""

import duckdb
import nanoarrow
import numpy as np
import yaml
from isolation import docker_folder, frozen_heap, no_catching_up, no_engine  # noqa: F401 - pytest finds them here

IMPORTED = (duckdb, nanoarrow, np, yaml)
"""pytester removes the modules that a run inside this process has imported, but these do not work if they are imported
a second time."""
