files: [../../recipes/cloudtrail.yaml]
tests:
  - name: three calls of one user are denied, in two log files
    records:
      cloudtrail:
        - file: ../../data/cloudtrail.jsonl
    until: 2026-01-01T12:10:00Z
    expect:
      aws-calls:
        - { arn: "arn:aws:iam::111122223333:user/ada", calls: 2, writes: 1, denied: 0 }
        - { arn: "arn:aws:iam::111122223333:user/build", calls: 1, writes: 0, denied: 0 }
        - { arn: "arn:aws:iam::111122223333:user/build", calls: 3, writes: 2, denied: 3 }
      aws-alerts:
        - { alert: CallsDenied, value: 3, fired_at: 2026-01-01T12:10:00Z }
