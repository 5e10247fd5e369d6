# ruff: noqa: INP001 - a script
"""Compile during the image's build what the first start would otherwise compile."""

import compileall
import os

import rmqkit
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.compiler import compile_listen_on
from rmqkit.cluster.backends.distribution import compile_agent, compile_program, find_distribution
from rmqkit.cluster.backends.java import find_javas
from rmqkit.settings import Settings

cache = Cache.at(Settings.read(environ=os.environ).cache)
java = find_javas()[0]
compile_listen_on(cache, java)
distribution = find_distribution(cache, os.environ["VERSION"])
if distribution.is_vulnerable:
    compile_agent("guard", distribution, cache=cache, java=java)
else:
    compile_program("launcher", distribution, cache=cache, java=java)
compileall.compile_dir(rmqkit.__path__[0], quiet=1)
