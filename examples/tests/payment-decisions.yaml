files: [../payment-decisions.yaml]
tests:
  - name: a proxy and a large amount are reviewed, and old payments no longer count
    records:
      networks:
        - { key: 198.51.100.0/24, value: '{"kind":"proxy"}' }
      issuers:
        - { key: amber, value: '{"first":4571000000000000,"last":4571999999999999,"amount_max":500}' }
        - { key: birch, value: '{"first":5204000000000000,"last":5204499999999999,"amount_max":200}' }
      checkouts:
        - file: ../data/checkouts.jsonl
    until: 2026-01-01T12:19:00Z
    expect:
      payment-decisions:
        - { id: 1, issuer: amber, decision: accept }
        - { id: 2, issuer: birch, decision: review }
        - { id: 3, issuer: amber, decision: accept }
        - { id: 4, issuer: birch, decision: review }
        - { id: 5, issuer: amber, decision: accept }
      card-activity:
        - { card: 4571000000000104, payments: 1, amount: 7.25 }
        - { card: 5204000000000340, payments: 1, amount: 210 }
