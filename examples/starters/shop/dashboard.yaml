dashboard: sales
title: Visitors and sales
variables: [country]
charts:
  - { topic: shop-sales, type: figure, column: revenue, unit: EUR, title: Revenue }
  - { topic: shop-sales, type: figure, column: orders, title: Orders }
  - { topic: shop-sales, type: figure, column: failed, title: Failed payments }
  - { topic: shop-visitors, type: figure, column: views, title: Page views }
  - { topic: shop-sales, column: revenue, unit: EUR, stack: true, title: Revenue per minute }
  - { topic: shop-visitors, column: visitors, title: Visitors per minute }
  - { topic: shop-sales, type: bars, column: revenue, unit: EUR, title: Revenue by country }
  - { topic: shop-pages, type: bars, column: views, title: Top pages }
