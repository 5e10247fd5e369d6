"""The import contract lists where the core reaches a wing. This checks that it does so only at the moment of use."""

import re
import subprocess
import sys

IMPORT_THE_CORE = """
import importlib, pkgutil, sys

importlib.import_module("rmqkit.testcontainers")
for name in ("fixtures", "faults", "drivers", "cluster", "client", "history", "system"):
    package = importlib.import_module(f"rmqkit.{name}")
    for module in pkgutil.walk_packages(package.__path__, f"rmqkit.{name}."):
        importlib.import_module(module.name)
importlib.import_module("rmqkit.services.fixtures.plugin")
print(*sys.modules)
"""


def test_the_core_and_the_plugins_load_no_wing() -> None:
    done = subprocess.run([sys.executable, "-c", IMPORT_THE_CORE], capture_output=True, text=True, check=True)
    loaded = set(re.findall(r"rmqkit\.(?:drills|services|deployments|cli|report)\b\S*", done.stdout))
    assert loaded == {"rmqkit.services", "rmqkit.services.fixtures", "rmqkit.services.fixtures.plugin"}
