files: [../purchases-by-campaign.yaml]
tests:
  - name: a purchase after 34 minutes does not count, and an unknown customer does
    records:
      customers:
        - { key: u1, value: '{"country":"NL"}' }
        - { key: u2, value: '{"country":"SE"}' }
      clicks:
        - file: ../data/clicks.jsonl
      purchases:
        - file: ../data/purchases.jsonl
    until: 2026-01-01T14:00:00Z
    expect:
      purchases-by-campaign:
        - { campaign: winter, country: NL, purchases: 2, revenue: 100 }
        - { campaign: newsletter, country: null, purchases: 1, revenue: 15 }
