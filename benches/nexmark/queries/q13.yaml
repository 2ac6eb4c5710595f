# Each bid with a row of a fixed table.
topic: q13
sql: |
  SELECT b.auction, b.bidder, b.price, b.date_time, s.`value`
  FROM bid b
  JOIN side_input FOR SYSTEM_TIME AS OF b.`$rowtime` AS s ON MOD(b.auction, 10000) = s.key
