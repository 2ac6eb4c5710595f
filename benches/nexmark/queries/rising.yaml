# Not in Nexmark: three or more rising bids on an auction, up to the first that does not rise.
topic: rising
sql: |
  SELECT * FROM bid MATCH_RECOGNIZE (
    PARTITION BY auction
    ORDER BY `$rowtime`
    MEASURES A.price AS lowest, LAST(B.price) AS highest, COUNT(B.price) AS rises
    AFTER MATCH SKIP PAST LAST ROW
    PATTERN (A B{2,} C) WITHIN INTERVAL '1' MINUTE
    DEFINE B AS B.price > COALESCE(LAST(B.price, 1), A.price), C AS C.price <= LAST(B.price)
  )
