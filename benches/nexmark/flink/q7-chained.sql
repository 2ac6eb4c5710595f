WITH highest AS (
  SELECT window_time, MAX(price) AS price
  FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`$rowtime`), INTERVAL '10' SECOND))
  GROUP BY window_start, window_end, window_time
)
SELECT b.auction, b.price, b.bidder, b.date_time, b.extra
FROM bid b JOIN highest h ON b.price = h.price
  AND b.`$rowtime` BETWEEN h.window_time - INTERVAL '9.999' SECOND
                       AND h.window_time + INTERVAL '0.001' SECOND
