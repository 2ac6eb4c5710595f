# Each auction with its winning bid.
topic: q9
from: { topic: auction, as: a }
join:
  topic: bid
  as: b
  on: a.id = b.auction and b.date_time <= a.expires
  within: { after: 20s }
time: record
window: { session: 20s }
group_by: [id: a.id]
aggregate:
  item_name: first_value(a.item_name)
  description: first_value(a.description)
  initial_bid: first_value(a.initial_bid)
  reserve: first_value(a.reserve)
  date_time: first_value(a.date_time)
  expires: first_value(a.expires)
  seller: first_value(a.seller)
  category: first_value(a.category)
  extra: first_value(a.extra)
  price: max(b.price)
  bidder: max_by(b.bidder, b.price)
  bid_date_time: max_by(b.date_time, b.price)
  bid_extra: max_by(b.extra, b.price)
