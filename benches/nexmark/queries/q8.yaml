# The people who open an auction in the ten seconds in which they register.
topic: q8
sql: |
  SELECT p.id, p.name, COUNT(*) AS auctions
  FROM TABLE(TUMBLE(TABLE person, DESCRIPTOR(`$rowtime`), INTERVAL '10' SECOND)) p
  JOIN TABLE(TUMBLE(TABLE auction, DESCRIPTOR(`$rowtime`), INTERVAL '10' SECOND)) a
    ON p.id = a.seller AND p.window_start = a.window_start AND p.window_end = a.window_end
  GROUP BY p.id, p.name, p.window_start, p.window_end
