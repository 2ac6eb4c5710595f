"""Usage: secure.py ADDRESS LOGIN BYTES, among the certificates. Makes one gRPC call over TLS.

LOGIN is a user with a certificate, a value for `authorization`, or empty. Prints the status, and
the seconds after which to retry.
"""

import sys
from pathlib import Path

import grpc
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2_grpc import LogsServiceStub

address, login, size = sys.argv[1:]
identity = Path(f"client-{login}.pem").read_bytes() if login.isalpha() else None
credentials = grpc.ssl_channel_credentials(Path("ca.pem").read_bytes(), identity, identity)
request = ExportLogsServiceRequest()
request.resource_logs.add().scope_logs.add().log_records.add().body.string_value = "x" * int(size)
metadata = [("authorization", login)] if " " in login else []
try:
    LogsServiceStub(grpc.secure_channel(address, credentials)).Export(request, metadata=metadata)
    print("OK")
except grpc.RpcError as error:
    print(error.code().name)
    trailers = dict(error.trailing_metadata())
    if "grpc-status-details-bin" in trailers:
        status, retry = Status.FromString(trailers["grpc-status-details-bin"]), RetryInfo()
        assert (status.code, status.message) == (error.code().value[0], error.details())
        assert status.details[0].Unpack(retry)
        assert retry == RetryInfo.FromString(trailers["google.rpc.retryinfo-bin"])
        print(retry.retry_delay.seconds)
