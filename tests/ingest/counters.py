"""Usage: counters.py URL AMOUNT... Counts each amount, and exports it with the SDK's defaults."""

import sys
import time

from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

reader = PeriodicExportingMetricReader(OTLPMetricExporter(f"{sys.argv[1]}/v1/metrics"))
metrics = MeterProvider(metric_readers=[reader])
orders = metrics.get_meter("shop").create_counter("orders")
for amount in map(int, sys.argv[2:]):
    orders.add(2 * amount, {"shop": "amber"})
    orders.add(amount, {"shop": "birch"})
    # Each report falls into another window.
    time.sleep(0.02)
    metrics.force_flush()
metrics.shutdown()
