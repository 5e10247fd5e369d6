"""Makes the scripted group of the cluster's tests available here."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "cluster"))
