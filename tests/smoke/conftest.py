"""Leaves out the test of rocketmq-client-python where ``rmqkit install-librocketmq`` has no library for it."""

import platform

if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
    collect_ignore = ["test_python_shop.py"]
