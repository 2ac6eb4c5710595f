# The number of bids in each of a bidder's sessions.
topic: q11
sql: |
  SELECT bidder, COUNT(*) AS bid_count
  FROM bid
  GROUP BY bidder, SESSION(`$rowtime`, INTERVAL '10' SECOND)
