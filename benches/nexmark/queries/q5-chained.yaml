# The auctions with the most bids in the last ten seconds.
topic: q5-counts
from: { topic: bid }
time: record
window: { hopping: 10s, every: 2s }
group_by: [auction]
aggregate: { num: count(*) }
---
topic: q5-most
from: { topic: q5-counts }
time: record
window: { tumbling: 2s }
aggregate: { most: max(num) }
---
topic: q5-chained
from: { topic: q5-counts, as: c }
join: { topic: q5-most, as: m, on: c.num = m.most, within: 0s }
select: { auction: c.auction, num: c.num }
