// Usage: node service.js PORT
const { HttpInstrumentation } = require('@opentelemetry/instrumentation-http');
const { NodeSDK } = require('@opentelemetry/sdk-node');

const port = Number(process.argv[2]);
// The Prometheus exporter has an HTTP server too.
const ignoreIncomingRequestHook = (request) => request.socket.localPort !== port;
new NodeSDK({ instrumentations: [new HttpInstrumentation({ ignoreIncomingRequestHook })] }).start();

require('node:http').createServer((request, response) => {
  response.statusCode = { '/ok': 200, '/slow': 200, '/fail': 500 }[request.url] ?? 404;
  setTimeout(() => response.end(), request.url === '/slow' ? 1500 : 0);
}).listen(port, '127.0.0.1');
