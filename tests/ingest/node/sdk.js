// Usage: node sdk.js URL http|proto|grpc. Exports what sdk.py does; `http` is the JSON encoding.
const { ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } = require('@opentelemetry/api');
const { resourceFromAttributes } = require('@opentelemetry/resources');
const { BatchLogRecordProcessor, LoggerProvider } = require('@opentelemetry/sdk-logs');
const { MeterProvider, PeriodicExportingMetricReader } = require('@opentelemetry/sdk-metrics');
const { BatchSpanProcessor, TracerProvider } = require('@opentelemetry/sdk-trace');

const [url, encoding] = process.argv.slice(2);
const { OTLPLogExporter } = require(`@opentelemetry/exporter-logs-otlp-${encoding}`);
const { OTLPMetricExporter } = require(`@opentelemetry/exporter-metrics-otlp-${encoding}`);
const { OTLPTraceExporter } = require(`@opentelemetry/exporter-trace-otlp-${encoding}`);

const to = (signal) => (encoding === 'grpc' ? url : `${url}/v1/${signal}`);
const afterNoon = (ms) => [1767268800, ms * 1e6];
const resource = resourceFromAttributes({ 'service.name': 'cart' });

const spans = new OTLPTraceExporter({ url: to('traces'), compression: 'gzip' });
const spanProcessors = [new BatchSpanProcessor({ exporter: spans })];
const traces = new TracerProvider({ resource, spanProcessors });
const tracer = traces.getTracer('shop');
const request = tracer.startSpan('GET /cart', { kind: SpanKind.SERVER, startTime: afterNoon(0) });
request.setAttributes({ 'http.route': '/cart', tries: [1, 2], cached: false });
request.setStatus({ code: SpanStatusCode.ERROR, message: 'no stock' });
const context = trace.setSpan(ROOT_CONTEXT, request);
const query = tracer.startSpan('SELECT', { startTime: afterNoon(1) }, context);
query.addEvent('retry', { after: 0.5 }, afterNoon(2));
query.end(afterNoon(3));
request.end(afterNoon(12.5));

const records = new OTLPLogExporter({ url: to('logs') });
const processors = [new BatchLogRecordProcessor({ exporter: records })];
const logs = new LoggerProvider({ resource, processors });
logs.getLogger('shop').emit({
  timestamp: afterNoon(0),
  context,
  severityNumber: 13,
  body: { text: 'Köln "1"\n' },
  attributes: { order: -7 },
});

const exporter = new OTLPMetricExporter({ url: to('metrics') });
const readers = [new PeriodicExportingMetricReader({ exporter })];
const metrics = new MeterProvider({ resource, readers });
const meter = metrics.getMeter('shop');
meter.createCounter('orders').add(3, { shop: 'amber' });
const advice = { explicitBucketBoundaries: [10] };
const latency = meter.createHistogram('latency', { unit: 'ms', advice });
[2.5, 20].forEach((value) => latency.record(value));

Promise.all([traces, logs, metrics].map((provider) => provider.shutdown()));
