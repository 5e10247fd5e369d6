"""A consumer in its own process, so that tests can kill it. Arguments: NAMESERVERS GROUP TOPIC FILE.

Writes the ids of its queues to FILE as JSON whenever they change.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from rmqkit.client.consumer import GroupConsumer


def main() -> None:
    nameservers, group, topic, file = sys.argv[1:]
    written: list[int] | None = None
    with GroupConsumer(nameservers.split(";"), consumer_group=group, topics={topic: "*"}) as consumer:
        while os.getppid() != 1:  # do not outlive the test
            consumer.poll(0.05)
            held = [queue.queue_id for queue in consumer.assignment if queue.topic == topic]
            if held != written:
                new = Path(f"{file}.new")
                new.write_text(json.dumps(held), encoding="utf-8")
                new.replace(file)
                written = held


if __name__ == "__main__":
    main()
