"""The summary of a small load."""

from __future__ import annotations

from types import MappingProxyType

from rmqkit.load.statistics import (
    ConsumerSummary,
    ErrorCount,
    Percentiles,
    ProducerSummary,
    SecondStats,
    SendStats,
    Summary,
)

LATENCY = Percentiles(count=2, mean_ms=1.23456789, p50_ms=1, p90_ms=2, p99_ms=2, p999_ms=2, max_ms=2)
TRAFFIC = SendStats(
    driver="built-in",
    threads=1,
    sent=3,
    acknowledged=2,
    refused=1,
    unknown=0,
    flow_control=1,
    unknown_busy=0,
    acked_per_s=2.0,
    outage_s=0.5,
    latency=LATENCY,
    service_time=LATENCY,
)
SUMMARY = Summary(
    command="run",
    run_id="ab12",
    seed=7,
    started_at="2026-01-01T00:00:00+00:00",
    start_ns=5,
    duration_s=1.0,
    ended_by="count",
    topic="T",
    options=MappingProxyType({"threads": 1}),
    produced=ProducerSummary(
        traffic=TRAFFIC,
        drivers=(TRAFFIC,),
        errors=(ErrorCount(kind="flow control", reason="busy", count=1),),
        body_bytes=4,
        unsent=0,
        backed_off_s=0.01,
        cpu_us_per_message=60.0,
    ),
    consumed=ConsumerSummary(
        consumer_group="g",
        members=1,
        received=2,
        unique=2,
        redelivered=0,
        missing=0,
        received_per_s=2.0,
        drained=True,
        lag=MappingProxyType({"b/0": 0}),
        cpu_us_per_message=10.0,
    ),
    per_second=(SecondStats(second=0, acknowledged=2, latency=LATENCY),),
)
