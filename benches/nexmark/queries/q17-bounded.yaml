# The bids and prices of each auction and day.
topic: q17-bounded
from: { topic: bid }
time: record
window: { tumbling: 1d }
group_by: [auction]
aggregate:
  day: date_format(window_start, 'yyyy-MM-dd')
  total_bids: count(*)
  rank1_bids: count(*) filter (where price < 10000)
  rank2_bids: count(*) filter (where price >= 10000 and price < 1000000)
  rank3_bids: count(*) filter (where price >= 1000000)
  min_price: min(price)
  max_price: max(price)
  avg_price: avg(price)
  sum_price: sum(price)
