# ruff: noqa: INP001 - a script
"""Compile during the image's build what the first start would otherwise compile."""

import compileall
import os

import rmqkit
from rmqkit.cluster.backends.distribution import Cache, compile_listen_on
from rmqkit.cluster.backends.java import find_javas
from rmqkit.settings import Settings

compile_listen_on(Cache.at(Settings.read(environ=os.environ).cache), find_javas()[0])
compileall.compile_dir(rmqkit.__path__[0], quiet=1)
