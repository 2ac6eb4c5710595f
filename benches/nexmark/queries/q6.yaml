# The average price of each seller's last ten sales.
topic: q6-sales
from: { topic: auction, as: a }
join:
  topic: bid
  as: b
  on: a.id = b.auction and b.date_time <= a.expires
  within: { after: 20s }
time: record
window: { session: 20s }
group_by: [id: a.id, seller: a.seller]
aggregate: { price: max(b.price) }
---
topic: q6
from: { topic: q6-sales }
pattern:
  by: [seller]
  sequence:
    - sale{10}: true
  strict: true
  after_match: to next
select: [seller, price: avg(sale.price)]
