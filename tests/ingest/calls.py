"""Usage: calls.py GRPC_ADDRESS HTTP_ADDRESS. Checks the outcomes of good and bad gRPC calls."""

import sys

import grpc
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import (
    ExportLogsServiceRequest,
    ExportLogsServiceResponse,
)

SERVICES = "/opentelemetry.proto.collector."
LOGS = SERVICES + "logs.v1.LogsService/Export"
Code = grpc.StatusCode
channel = grpc.insecure_channel(sys.argv[1])
export = channel.unary_unary(LOGS, response_deserializer=ExportLogsServiceResponse.FromString)


def logs(*sizes):
    request = ExportLogsServiceRequest()
    records = request.resource_logs.add().scope_logs.add().log_records
    for size in sizes:
        records.add().body.string_value = "x" * size
    return request.SerializeToString()


def fails(call, code, reason):
    error = call.exception(60)
    assert error and error.code() == code and reason in error.details(), (reason, error)


def method(name, on=channel):
    return on.unary_unary(name).future(logs(1))


fails(export.future(b"{}"), Code.INVALID_ARGUMENT, "not valid OTLP")
fails(channel.stream_unary(LOGS).future(iter([])), Code.INVALID_ARGUMENT, "no message")
two = iter([logs(1), logs(1)])
fails(channel.stream_unary(LOGS).future(two), Code.INVALID_ARGUMENT, "not one message")
fails(export.future(logs(*[10**5] * 30)), Code.RESOURCE_EXHAUSTED, "body.max.bytes")
bomb = export.future(logs(10**7), compression=grpc.Compression.Gzip)
fails(bomb, Code.RESOURCE_EXHAUSTED, "decompressed.max.bytes")
deflated = export.future(logs(1000), compression=grpc.Compression.Deflate)
fails(deflated, Code.UNIMPLEMENTED, "expected gzip")
fails(method(SERVICES + "trace.v1.TraceService/Export"), Code.UNIMPLEMENTED, "traces.topic")
export_metrics = method(SERVICES + "metrics.v1.MetricsService/Export")
fails(export_metrics, Code.NOT_FOUND, "'metrics' does not exist")
fails(method("/100%/" + "x" * 5000), Code.UNIMPLEMENTED, "not /100%/x")
fails(method(LOGS, grpc.insecure_channel(sys.argv[2])), Code.UNIMPLEMENTED, "grpc.listeners")

assert not export(b"").HasField("partial_success")
partial = export(logs(1, 1_100_000, 1)).partial_success
assert partial.rejected_log_records == 1 and "log record 2" in partial.error_message, partial
# More calls than streams, and more bytes than the windows and the broker's memory for bodies.
calls = [export.future(logs(300_000, 300_000)) for _ in range(20)]
assert not any(call.result(60).HasField("partial_success") for call in calls)
