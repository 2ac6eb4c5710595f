# Each bid, in euros.
topic: q1
sql: |
  SELECT auction, bidder, 0.908 * price AS price, date_time, extra FROM bid
