# High bids, with computed columns.
topic: q14
sql: |
  SELECT auction, bidder, 0.908 * price AS price, date_time, extra,
         CASE WHEN HOUR(date_time) BETWEEN 8 AND 18 THEN 'dayTime'
              WHEN HOUR(date_time) IN (7, 19) THEN 'otherTime'
              ELSE 'nightTime' END AS bid_time_type,
         LENGTH(extra) - LENGTH(REPLACE(extra, 'c', '')) AS c_counts
  FROM bid
  WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000
