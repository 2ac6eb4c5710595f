"""Usage: points.py URL. Sends points that SDKs rarely do, built with OTLP's generated classes:
first as protobuf, then as the JSON that protobuf's own printer writes."""

import sys
from urllib.request import Request, urlopen

from google.protobuf.json_format import MessageToJson
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

time = {"time_unix_nano": 1_767_268_800 * 10**9}
values = [{"key": "raw", "value": {"bytes_value": b"\xff\xfe"}}, {"key": "none"}]
exponential = {
    **time, "count": 6, "sum": -1.5, "min": -4, "max": 2, "scale": -2, "zero_count": 1,
    "zero_threshold": 0.25, "attributes": values,
    "positive": {"offset": -1, "bucket_counts": [300, 2]}, "negative": {"bucket_counts": [1]},
}
summary = {**time, "count": 2, "sum": 3, "quantile_values": [{"quantile": 0.5, "value": 1.5}]}
metrics = [
    {"name": "a", "gauge": {"data_points": [{**time, "as_double": float("nan")}]}},
    {"name": "b", "sum": {"data_points": [{**time, "as_int": -(2**63)}],
                          "aggregation_temporality": 1}},
    {"name": "c", "exponential_histogram": {"data_points": [exponential],
                                            "aggregation_temporality": 2}},
    {"name": "d", "summary": {"data_points": [summary]}},
    {"name": "e", "histogram": {"data_points": [{**time, "flags": 1}]}},
]
request = ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}])
for media_type, body in [
    ("application/x-protobuf", request.SerializeToString()),
    ("application/json", MessageToJson(request, preserving_proto_field_name=True).encode()),
]:
    with urlopen(Request(f"{sys.argv[1]}/v1/metrics", body, {"Content-Type": media_type})) as reply:
        assert reply.headers["Content-Type"] == media_type
