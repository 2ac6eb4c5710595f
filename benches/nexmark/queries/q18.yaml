# The last bid of each bidder on each auction.
topic: q18
sql: |
  SELECT * FROM (
    SELECT *, ROW_NUMBER() OVER (PARTITION BY bidder, auction ORDER BY date_time DESC) AS place
    FROM bid
  ) WHERE place = 1
