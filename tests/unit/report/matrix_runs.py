"""A synthetic matrix with known numbers."""

from __future__ import annotations

from rmqkit.runs.matrix import IMPOSSIBLE, Cell, Matrix, Run
from rmqkit.runs.metrics import RunMetrics
from rmqkit.runs.plan import RunPlan

KILL_OLD, KILL_NEW = Cell("leader-kill", "4.5.1", "docker"), Cell("leader-kill", "4.9.8", "docker")
CUT_OLD, CUT_NEW = Cell("partition", "4.5.1", "process"), Cell("partition", "4.9.8", "docker")


def run(cell: Cell, number: int, outage_s: float, *, status: str = "PASSED", code: int = 0, lost: int = 0) -> Run:
    """Return a run with a verdict and a change of leader."""
    phases = {
        "leader-lost": outage_s - 1,
        "elected": outage_s - 0.5,
        "registered": outage_s - 0.2,
        "first-ack": outage_s,
    }
    return Run(
        cell=cell,
        number=number,
        status=status,
        exit_code=code,
        reason=f"{lost} acknowledged messages are missing" if lost else "",
        build=f"{cell.version}: RocketMQ {cell.version}",
        metrics=RunMetrics(
            outage_s=outage_s, phases=phases, precision_s=0.021, recovery_s=2.0 * number, acknowledged=5000, lost=lost
        ),
        sends_per_s=1000.0 * number,
        lasted_s=60.0,
    )


def sample_matrix() -> Matrix:
    """Return a matrix with four cells: three runs (one FAILED), an error, an impossible fault, and no run."""
    runs = (
        run(KILL_OLD, 1, 6.0),
        run(KILL_OLD, 2, 9.0, status="FAILED", code=1, lost=3),
        run(KILL_OLD, 3, 7.0),
        Run(cell=KILL_NEW, number=1, status="ERROR", exit_code=5, reason="no leader within 90 s"),
        Run(cell=CUT_OLD, number=1, status=IMPOSSIBLE, exit_code=0, reason="isolate needs a network of its own"),
    )
    return Matrix(
        cells=(KILL_OLD, KILL_NEW, CUT_OLD, CUT_NEW),
        repeat=3,
        plan=RunPlan(timing="stock"),
        hold_s=20.0,
        runs=runs,
        environment={"processors": "2"},
        written_at="2026-12-17 07:00 UTC",
    )
