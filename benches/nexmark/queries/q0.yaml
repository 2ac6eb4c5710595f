# Each bid, passed through.
topic: q0
sql: |
  SELECT auction, bidder, price, date_time, extra FROM bid
