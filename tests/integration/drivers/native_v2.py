"""The real package rocketmq-client-python 2.0.0, with a fake library."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rmqkit.drivers import Target
from rmqkit.drivers.python_client import NativeConsumer, NativeProducer

TARGET = Target(nameservers=("127.0.0.1:1", "127.0.0.1:2"))


@dataclass
class NativeV2:
    """The 2.x package of a test, and the calls of its library."""

    path: list[str]
    log: Path

    def calls(self, name: str = "") -> list[list[Any]]:
        lines = self.log.read_text(encoding="utf-8").splitlines() if self.log.exists() else []
        records = [json.loads(line) for line in lines]
        return [call for call in records if call[0] == name] if name else records

    def producer(self, **options: Any) -> NativeProducer:
        return NativeProducer(TARGET, path=self.path, **options)

    def consumer(self, topic: str = "T", **options: Any) -> NativeConsumer:
        return NativeConsumer(TARGET, topic=topic, consumer_group="g", path=self.path, **options)
