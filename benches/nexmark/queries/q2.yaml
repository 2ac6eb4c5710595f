# The bids on some auctions.
topic: q2
sql: |
  SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0
