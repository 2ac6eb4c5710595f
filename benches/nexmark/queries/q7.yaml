# The highest bids of every ten seconds.
topic: q7
sql: |
  WITH highest AS (
    SELECT window_end, MAX(price) AS price
    FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`$rowtime`), INTERVAL '10' SECOND))
    GROUP BY window_start, window_end
  )
  SELECT b.auction, b.price, b.bidder, b.date_time, b.extra
  FROM bid b JOIN highest h ON b.price = h.price
  WHERE b.`$rowtime` BETWEEN h.window_end - INTERVAL '10' SECOND AND h.window_end
