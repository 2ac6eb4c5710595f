# The average winning price of each category.
topic: q4-sales
from: { topic: auction, as: a }
join:
  topic: bid
  as: b
  on: a.id = b.auction and b.date_time <= a.expires
  within: { after: 20s }
time: record
window: { session: 20s }
group_by: [id: a.id, category: a.category]
aggregate: { price: max(b.price) }
---
topic: q4
from: { topic: q4-sales }
time: record
window: { tumbling: 1d }
group_by: [category]
aggregate: { price: avg(price) }
