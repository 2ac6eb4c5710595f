# The window from minute 5 to 10 is open at the upgrade. The first jobs read whole requests.
topic: collected-requests
description: final rows
from: { topic: collected, format: otlp }
time: { field: time, idle_timeout: 36500d }
where: name = 'requests'
window: { tumbling: 5m }
aggregate: { grown: 'increase(value, _key, start => start_time)' }
---
topic: collected-items
description: final rows
from: { topic: collected, format: otlp }
time: { field: time, idle_timeout: 36500d }
group_by: [service]
aggregate: { n: count(*), bodies: count(body), ms: sum(duration_ms) }
---
topic: requests
description: final rows
from: { topic: otlp_metrics, format: otlp }
time: { field: time, idle_timeout: 36500d }
window: { tumbling: 5m }
aggregate: { grown: 'increase(value, _key, start => start_time)' }
---
topic: spans
description: final rows
from: { topic: otlp_spans }
time: { field: time, idle_timeout: 36500d }
group_by: [name]
window: { tumbling: 5m }
aggregate: { ms: sum(duration_ms) }
