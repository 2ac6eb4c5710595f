# The number of a bidder's bids in ten seconds of processing time.
topic: q12
sql: |
  SELECT bidder, COUNT(*) AS bid_count
  FROM bid
  GROUP BY bidder, TUMBLE(`$rowtime`, INTERVAL '10' SECOND)
time: processing
