"""Usage: partial.py URL. Sends requests in which some items cannot be stored, and checks the
responses with OTLP's generated classes. The good items have the attribute `n`, counted from 0."""

import itertools
import sys
from urllib.request import Request, urlopen

from google.protobuf.json_format import MessageToJson, Parse
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2 as logs
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as metrics
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as traces
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor

url = sys.argv[1]
LARGE = "x" * 1_100_000


def large(part):
    part.attributes.add(key="large").value.string_value = LARGE


def deep(part):
    value = part.attributes.add(key="deep").value
    for _ in range(33):
        value = value.array_value.values.add()


def long_id(item):
    item.trace_id = b"\1" * 17


def long_name(scope):
    scope.name = LARGE


def add_logs(request):
    group = request.resource_logs.add()
    scope = group.scope_logs.add()
    return group.resource, scope.scope, scope.log_records


def add_spans(request):
    group = request.resource_spans.add()
    scope = group.scope_spans.add()
    return group.resource, scope.scope, scope.spans


def add_points(request):
    group = request.resource_metrics.add()
    scope = group.scope_metrics.add()
    return group.resource, scope.scope, scope.metrics.add(name="m").gauge.data_points


SIGNALS = [
    ("logs", logs.ExportLogsServiceRequest, logs.ExportLogsServiceResponse, add_logs,
     "log record", "rejected_log_records"),
    ("traces", traces.ExportTraceServiceRequest, traces.ExportTraceServiceResponse, add_spans,
     "span", "rejected_spans"),
    ("metrics", metrics.ExportMetricsServiceRequest, metrics.ExportMetricsServiceResponse,
     add_points, "data point", "rejected_data_points"),
]
FAULTS = [
    ("item", large, "raise that setting"),
    ("item", deep, "flatten it"),
    ("item", long_id, "; send "),
    ("resource", large, "raise that setting"),
    ("resource", deep, "flatten it"),
    ("scope", long_name, "raise that setting"),
]


def export(signal, request, response, is_json):
    body = MessageToJson(request).encode() if is_json else request.SerializeToString()
    headers = {"Content-Type": "application/json" if is_json else "application/x-protobuf"}
    with urlopen(Request(f"{url}/v1/{signal}", body, headers)) as reply:
        if is_json:
            return Parse(reply.read(), response())
        return response.FromString(reply.read())


provider = LoggerProvider()
provider.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter(f"{url}/v1/logs")))
logger = provider.get_logger("shop")
for n in range(399):
    logger.emit(body="fits", attributes={"n": n})
    if n == 200:
        logger.emit(body=LARGE)
provider.shutdown()

for signal, request_type, response_type, add, noun, counter in SIGNALS:
    numbers = itertools.count(399 if signal == "logs" else 0)

    def add_good(items, numbers=numbers):
        items.add().attributes.add(key="n").value.int_value = next(numbers)

    for (place, spoil, remedy), is_json in itertools.product(FAULTS, [False, True]):
        if spoil is long_id and signal == "metrics":
            continue
        request = request_type()
        *_, items = add(request)
        add_good(items)
        if place == "item":
            spoil(items.add())
            count, subject = 1, f"{noun} 2 "
        else:
            resource, scope, items = add(request)
            spoil(resource if place == "resource" else scope)
            items.add(), items.add(), items.add()
            count, subject = 3, f"the {place} of {noun} 2 "
            *_, items = add(request)
        add_good(items)
        partial = export(signal, request, response_type, is_json).partial_success
        assert getattr(partial, counter) == count, partial
        assert subject in partial.error_message and remedy in partial.error_message, partial
