# The ten highest bids on each auction. Each column is a list, the highest bid first.
topic: q19
from: { topic: bid }
time: record
window: { tumbling: 1d }
group_by: [auction]
aggregate:
  bidder: max_by(bidder, price, 10)
  price: max_by(price, price, 10)
  channel: max_by(channel, price, 10)
  url: max_by(url, price, 10)
  date_time: max_by(date_time, price, 10)
  extra: max_by(extra, price, 10)
