"""Usage: served.py URL. Serves requests through the WSGI instrumentation, with default settings.

The clock jumps by a minute after each report. With the stable convention it begins ten minutes ago,
and otherwise twenty, so that the second run of the test is not late.
"""

import os
import sys
import time
from unittest import mock
from wsgiref.util import setup_testing_defaults

age_s = 600 if os.environ["OTEL_SEMCONV_STABILITY_OPT_IN"] else 1200
now_ns = time.time_ns() - age_s * 10**9
with mock.patch("time.time_ns", lambda: now_ns):
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
    from opentelemetry.instrumentation.wsgi import OpenTelemetryMiddleware
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader


def application(environment, start_response):
    start_response(environment["status"], [])
    return [b""]


exporter = OTLPMetricExporter(f"{sys.argv[1]}/v1/metrics")
metrics = MeterProvider(metric_readers=[PeriodicExportingMetricReader(exporter)])
served = OpenTelemetryMiddleware(application, meter_provider=metrics)
for good, bad in [(5, 1), (27, 3), (1, 0)]:
    for status in good * ["200 OK"] + bad * ["503 Service Unavailable"]:
        environment = {"status": status}
        setup_testing_defaults(environment)
        list(served(environment, lambda *_: None))
    now_ns += 60 * 10**9
    metrics.force_flush()
now_ns += 60 * 10**9
metrics.shutdown()
