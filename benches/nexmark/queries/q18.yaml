# The last bid of each bidder on each auction.
topic: q18
sql: |
  SELECT * FROM bid
key: [bidder, auction]
configs: { cleanup.policy: compact }
