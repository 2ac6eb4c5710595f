files: [../../recipes/csv.yaml]
tests:
  - name: a trip without a fare counts, and a refund alerts
    records:
      trips:
        - file: ../../data/trips.csv
    until: 2026-02-01T14:00:00Z
    expect:
      trips-per-hour:
        - { station: "Fort, North Gate", trips: 2, km: 5.4, fares: 105.50 }
        # 12:00 UTC is 17:30 in Kolkata.
        - { window_start: 2026-02-01T12:00:00Z, station: Harbour, trips: 1, fares: null }
        - { window_start: 2026-02-01T13:00:00Z, station: Harbour, trips: 2, fares: -120 }
      trip-alerts:
        - { alert: MoreRefundsThanFares, value: -120, fired_at: 2026-02-01T14:00:00Z }
