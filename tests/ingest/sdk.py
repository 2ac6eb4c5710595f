"""Usage: sdk.py URL http|grpc. Exports a trace, a log record and metrics with the SDK."""

import os
import sys
from importlib import import_module

from opentelemetry.logs import SeverityNumber
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanKind, StatusCode, set_span_in_context

NOON_NS = 1_767_268_800 * 10**9
os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"] = sys.argv[1]
os.environ["OTEL_EXPORTER_OTLP_TRACES_COMPRESSION"] = "gzip"
package = f"opentelemetry.exporter.otlp.proto.{sys.argv[2]}"
resource = Resource({"service.name": "cart"})

traces = TracerProvider(resource=resource)
exporter = import_module(f"{package}.trace_exporter").OTLPSpanExporter()
traces.add_span_processor(BatchSpanProcessor(exporter))
tracer = traces.get_tracer("shop")
request = tracer.start_span("GET /cart", kind=SpanKind.SERVER, start_time=NOON_NS)
request.set_attributes({"http.route": "/cart", "tries": [1, 2], "cached": False})
request.set_status(StatusCode.ERROR, "no stock")
context = set_span_in_context(request)
query = tracer.start_span("SELECT", context, start_time=NOON_NS + 10**6)
query.add_event("retry", {"after": 0.5}, NOON_NS + 2 * 10**6)
query.end(NOON_NS + 3 * 10**6)
request.end(NOON_NS + 12_500_000)

logs = LoggerProvider(resource=resource)
exporter = import_module(f"{package}.log_exporter").OTLPLogExporter()
logs.add_log_record_processor(BatchLogRecordProcessor(exporter))
logs.get_logger("shop").emit(
    timestamp=NOON_NS,
    context=context,
    severity_number=SeverityNumber.WARN,
    body={"text": 'Köln "1"\n'},
    attributes={"order": -7},
)

exporter = import_module(f"{package}.metric_exporter").OTLPMetricExporter()
reader = PeriodicExportingMetricReader(exporter)
metrics = MeterProvider(resource=resource, metric_readers=[reader])
meter = metrics.get_meter("shop")
meter.create_counter("orders").add(3, {"shop": "amber"})
latency = meter.create_histogram("latency", "ms", explicit_bucket_boundaries_advisory=[10])
for value in (2.5, 20):
    latency.record(value)

for provider in (traces, logs, metrics):
    provider.shutdown()
