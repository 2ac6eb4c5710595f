# The bids, bidders and auctions of each day, in three ranges of prices.
topic: q15
from: { topic: bid }
time: record
window: { tumbling: 1d }
aggregate:
  day: date_format(window_start, 'yyyy-MM-dd')
  total_bids: count(*)
  rank1_bids: count(*) filter (where price < 10000)
  rank2_bids: count(*) filter (where price >= 10000 and price < 1000000)
  rank3_bids: count(*) filter (where price >= 1000000)
  total_bidders: count(distinct bidder)
  rank1_bidders: count(distinct bidder) filter (where price < 10000)
  rank2_bidders: count(distinct bidder) filter (where price >= 10000 and price < 1000000)
  rank3_bidders: count(distinct bidder) filter (where price >= 1000000)
  total_auctions: count(distinct auction)
  rank1_auctions: count(distinct auction) filter (where price < 10000)
  rank2_auctions: count(distinct auction) filter (where price >= 10000 and price < 1000000)
  rank3_auctions: count(distinct auction) filter (where price >= 1000000)
