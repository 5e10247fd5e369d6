"""Does a cluster with the fixes lose a message under power cuts and other faults?

    python benchmarks/soak.py SEED MINUTES [OPTIONS OF rmqkit chaos...]

Random faults of ``rmqkit chaos`` never take the majority down, so this writes a schedule that does.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random

POWER_CUT = {"fault": "power-cut", "flush_config": False, "allow_quorum_loss": True}
FAULTS = [
    *({**POWER_CUT, "target": target} for target in ("all", "all", "majority", "leader", "follower")),
    *(
        {"fault": fault, "target": target}
        for fault in ("kill", "stop", "pause", "isolate")
        for target in ("leader", "follower")
    ),
    {"fault": "restart", "target": "leader"},
]
SECONDS_PER_STEP = 20
"""A gap, a fault and the recovery, on average."""


def main(seed: str, minutes: str, *options: str) -> int:
    random = Random(seed)
    faults = random.choices(FAULTS, k=int(minutes) * 60 // SECONDS_PER_STEP)
    steps = [{**fault, "gap_s": random.randint(1, 5), "hold_s": random.randint(7, 12)} for fault in faults]
    for step in steps:
        if step["fault"] == "power-cut":
            step["hold_s"] = random.choice((0, 0, 8))  # a leader that is back at once is often elected again
    with tempfile.TemporaryDirectory() as folder:
        schedule = Path(folder, "schedule.json")
        schedule.write_text(json.dumps({"steps": steps}), encoding="utf-8")
        chaos = ["chaos", "--version", "4.9.8", "--fixes", "--workload", "all", "--rate", "100"]
        return subprocess.call([sys.executable, "-m", "rmqkit", *chaos, "--schedule", schedule, *options])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
