# The highest bids of every ten seconds.
topic: q7-highest
from: { topic: bid }
time: record
window: { tumbling: 10s }
aggregate: { price: max(price) }
---
topic: q7-chained
from: { topic: bid, as: b }
# A result has the time of its window's last millisecond. Nexmark counts the end in, too.
join: { topic: q7-highest, as: h, on: b.price = h.price, within: { before: 1ms, after: 9999ms } }
select:
  auction: b.auction
  price: b.price
  bidder: b.bidder
  date_time: b.date_time
  extra: b.extra
